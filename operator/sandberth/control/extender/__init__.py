"""`sandberth scores`: the scheduler extender that places any Pod by load.

scorer.py      The verb `prioritize`: recommends a node with Best-of-K.
inprogress.py  Counts a Pod there until it is bound.

With `--ceilings`, a plain Pod also waits while all nodes are at a ceiling:

filter.py      The verb `filter`: returns one node that is below the ceilings, or none.
reasons.py     What the Pod's condition then says.
waiters.py     Remembers the Pods that wait.
waking.py      Makes kube-scheduler retry one when there is room. This is the extender's only write.
waitrecord.py  What `sandberth explain` shows about a waiter.
"""
