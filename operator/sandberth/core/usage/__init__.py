"""Forecasts what the Pods in the ledger, the operator's record of what each node holds, will use.

A node reports its usage only every 20 s, and a Sandbox that has just started may still be idle. By reports alone, a
node would look empty while it fills up. `docs/architecture.md` follows one node from its report to its score.

Which Pods have a forecast:

our Pods     Those that Sandberth placed: Sandboxes, warm Pods and plain Pods. All the rest are "other Pods".
warm Pod     A Pod of a pool that no Sandbox has claimed yet.
plain Pod    A Pod that belongs to no Sandbox or pool. In this package, only one that the optional scheduler placed.
size         The CPU and memory with which placement counts a Pod. Its "allocation" in the ledger holds that.
similar      Of the same namespace and about the same size. Plain Pods are similar only to each other.
new, steady  A Pod is new until a report comes after its first minute. Then it is steady, and counts as measured.
             A warm Pod that runs no program until it is claimed is steady at once.

What a report says:

total        What the whole node uses. A report that has one is a "measurement".
sample       What one Pod uses. A report may lack some samples, or all.
background   The part of the total that is not our Pods': other Pods and the system.

What is made of that:

history      What similar Pods have used, on any node.
estimate     What one Pod will use once it works. A "forecast" says the same of a node.
learned      What measurements show, but at least the reserved memory. With no history, a Pod's learned CPU is 0.
margin       What is added to that for unknown CPU usage, as while few similar Pods have been seen.
expected     The learned amount plus the margin. A node's also includes the growth of its new warm Pods.
growth       What a new Pod is yet to add to its measured usage.

Who asks, in `placement/`:

score        Ranks the nodes. It must spread a "burst", which is many Pods that arrive between two reports.
ceiling      Closes an overcommitted node whose expected usage is too high.
last resort  A node that is used only if no other is found, such as one whose CPU is busy.

The files:

node.py        A node's forecast, and what a claim adds to it. Start here.
forecast.py    The parts of a forecast, and which rule counts which.
pod.py         One Pod's stage and measured usage.
history.py     What similar Pods have used, and so what a new one will.
profiles.py    Which Pods are similar.
cluster.py     Follows the ledger and the reports.
breakdown.py   Divides a report's usage among the Pods.
shares.py      Does that by their sizes if the report has no samples.
smoothing.py   Corrects CPU samples for pauses and starvation.
sums.py        Running sums, so that a decision does not loop over a node's Pods.
"""
