"""Counts what each node holds between two reports. Start with `optimistic.py`, and then read `ledger.py`.

report        What a node's reporter publishes, by default every 20 s: the total size of its Pods, their usage, and a
              list of its Sandboxes. It is incomplete if that list may lack some, for example because it was too long.
attempt       One try to give a Sandbox or a pool a Pod. The Pod has the attempt's ID as a label, and reports list that.
size          The CPU and memory with which a Pod counts, `nominal` in the code. It may request less CPU than that.
allocation    The record of the capacity that one Pod holds on its node, whoever placed it.
reservation   Holds that capacity from the choice of a node until the request to create the Pod is answered.
account       One node's allocations, their sums, and its last report. The ledger holds all accounts.
held          The total size of a node's allocations. Whether a Pod fits depends on this, and never on a report.
accounted     A node's load for the score. The accounting mode says how it is derived from the report and the ledger.
delta         The size of the Pods that we created since a node's last report, minus those deleted or ended since.
tombstone     A note in a node's account that an attempt's Pod has ended. A report that was taken before the end may
              arrive after it, and would otherwise make the Pod count again.
zombie        A sandbox that reports keep listing although its Pod is gone, as after a forced deletion. It is load.

`core/usage/__init__.py` defines the terms of usage, such as sample, background and plain Pod.
"""
