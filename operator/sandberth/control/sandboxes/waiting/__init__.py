"""Keeps the Sandboxes that wait for a node or for quota in order, and retries them.

Apart from a few timers, a waiting Sandbox is retried only when something has changed that may help it. A retry is an
ordinary reconcile. In a full cluster it checks every node, so the aim is to retry as few Sandboxes as possible.

From one Pod's end to the next start:

1. `../triggers.py` sees that the Pod has ended, and asks `nodequeue.py` to offer its node.
2. `nodequeue.py` opens that offer, and plans a round in case the offer overlooks somebody. If only one group waits,
   there is no offer: the round retries its first Sandbox, and each one that is placed has the next retried.
3. A moment later, `offers.py` goes through the heads in the order of `order.py`, and finds the first that fits the
   node. `nodequeue.py` puts that Sandbox into the controller's work queue.
4. Its reconcile reaches `../placing/placer.py`, which decides afresh: the Sandbox may get this node, another or none.
   If it gets one, it leaves the queue and is assumed, its namespace's turn ends, and its Pod is created. Otherwise it
   stays where it was.
5. The offer passes on to whichever head is now the first that fits, and ends when none does.

The words:

    ticket      a Sandbox's identity and age
    position    where it stands in the order
    turn        a namespace's rank among those that wait; it goes to the back whenever one of its Sandboxes gets a node
    group       waiting Sandboxes with equal requirements, of any namespace
    head        one that is retried on behalf of others: the first of its group. Ceilings and failing nodes can treat
                namespaces differently, so the first of another namespace is a head too if it may fare better.
    offer       a retry of the first head that fits one node
    round       a retry of the first Sandbox of every group
    kept        room that later Sandboxes must leave to one that is ahead of them
    blocked     rejected for a reason that can end without an event: a ceiling, a failing node or kept room
    assumed     out of the queue with a node or a warm Pod, until the first write for that has succeeded

The other files:

    queues.py       what the rest of the controller calls, to move a Sandbox into and out of both queues
    backlog.py      stores the groups, and finds their heads
    pacing.py       times the rounds
    keeper.py       keeps room, so that a large Sandbox is not overtaken for ever
    assumed.py      gives an assumed Sandbox its position back if that write fails
    quotaqueues.py  the queues for quota, one for each namespace
    retries.py      the backoffs after a rejection or an error
    restoring.py    rebuilds both queues for a new leader
    demands.py      tells the pools what waiting Sandboxes need
    waitlog.py      logs why they wait
"""
