"""Forecasts what the Pods in the ledger will use.

Those that we placed have a forecast: Sandboxes, warm Pods, and the "plain" Pods of the optional scheduler.

node.py        A node's forecast, and what a claim adds to it. Start here.
forecast.py    The parts of a forecast, and which rule counts which.
pod.py         One Pod's stage and measured usage.
history.py     What similar Sandboxes have used, and so what a new one will.
profiles.py    Which Sandboxes are similar.
cluster.py     Follows the ledger and the reports.
breakdown.py   Divides a report's usage among the Pods.
shares.py      Does that by their sizes if the report has no samples.
smoothing.py   Corrects CPU samples for pauses and starvation.
sums.py        Running sums, so that a decision does not loop over a node's Pods.
"""
