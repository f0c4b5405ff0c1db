"""Chooses a node for a Sandbox. Start with `bestofk.py`.

The same code chooses nodes for warm Pods, and for the plain Pods of the optional scheduler. These terms recur:

size          The CPU and memory with which a Pod counts, `nominal` in the code. It may request less CPU than that.
burst         Many Pods that arrive faster than nodes report. A rule that favours one node could send them all there.
              `memory_burst_bytes` is unrelated: it is how far a memory limit exceeds the request.
eligible      A node that matches a Pod's constraints and has room for it.
K             How many eligible nodes a decision compares. They are its sample, which is not a sample of usage.
deck          A sampler that draws nodes like cards, so that each gets its turn in proportion to its size.
offer         The only nodes that a decision may choose from: those with a warm Pod, or those that kube-scheduler names.
              It is unrelated to an offer of the waiting queue, which retries a Sandbox.
last resort   An eligible node that is used only if no better one is found, whatever its score.
busy          A node is busy, and so a last resort, if 90 % of its CPU is in use, or the Pod would take it over 100 %.
guess         A reason to suspect that a node is worse than its load shows, such as an old report. Each has a severity.
penalty       What guesses add to a node's score. It is bounded, because they may be wrong.
misfit        The severity of the guesses that a node is too small for a Pod, or short of disk.
ceiling       The expected usage above which an overcommitted node takes no more Sandboxes.
target load   How full nodes should get before another is used, if an administrator wants an autoscaler to remove some.
needed        The oldest nodes that can hold all Pods that we placed at the target load. Without a target, all nodes.
spare         The other nodes, which should run empty.
kept          Room that later Sandboxes must leave to one that waits ahead of them.
group         Waiting Sandboxes with equal requirements. If the first finds no node, the others would find none either,
              so normally only the first is retried.
head          A Sandbox that is retried for its group. The first is one, but there can be more: a ceiling may stop it
              because its namespace is known to use 4Gi, and admit a later one whose namespace uses 1Gi. So the first
              Sandbox of that namespace is a head too (`keys.py`).

`core/usage/__init__.py` defines the terms of usage, such as sample, background, plain Pod and margin, and
`core/accounting/__init__.py` those of the ledger, such as allocation and reservation.
"""
