"""Runs commands in a Sandbox, over the API server's exec.

Kubernetes cannot be trusted with the end of a command. It reports success when a kubelet restarts, drops output that a
slow reader has not taken, waits for background processes, and has no way to kill. It also presents a broken
connection as the end of input. So every command runs in a wrapper: shell scripts that the client sends to `sh` in the
container, where nothing is installed.

One `exec` from start to end:

1. `execution.py` waits for a turn (`queues.py`), and takes an idle shell (`shells.py`) or opens one (`containers.py`).
   The shell prepares, and tells its process ID. Nothing has run yet, so this can be repeated, and it waits for an API
   server that is down (`patience.py`).
2. `wrapped.py` sends the script that `wrapper.py` has built. `reuse.sh` gives the command pipes of its own, and
   `wrapper.sh` prints a start report on stdout and stderr, and starts it. Its timeout counts from here (`timeouts.py`).
3. Only now does the client send input (`inputs.py`), unless that was small enough to be part of the script. Output
   comes back mixed with the reports, which `reports.py` takes out, and the caller reads it from `process.py`.
4. When the command ends, `reuse.sh` prints an end report with the exit code on both streams. Only that proves a result.
5. The shell goes back to `shells.py`, unless the command has left a process behind.

The processes in the container, with one relay, tee, sender and storer for each of stdout and stderr:

    connection --> listener --> command --> relay --> tee --+--> sender --> connection
                                                            |
                                                            +--> storer --> file --> follower --> new connection
                                                                             |
                                                                           keeper

    leader      the exec's first process, which only waits for the wrapper
    wrapper     the shell itself, which starts the others and prints the reports
    listener    passes input on, and notices that the connection has ended
    relay       empties the command's pipe
    sender      writes to the connection, and is killed once that is lost
    storer      copies the same bytes to a file, reports included, up to 16 MiB in all
    keeper      holds the files open, as they have no names
    follower    a new shell that takes the place of a lost connection

Only a resumable command stores its output: an `exec` without `resumable=False`, in a container that has a disk for it
(`storage.py`). For any other, the relay writes to the connection itself.

A resumable command whose connection is lost after step 3:

1. The listener (`listen.sh`) sees its input end, and kills the senders. The command runs on, and its output goes only
   to the files (`store.sh`). If the connection has merely fallen silent, it may block until a follower kills them.
2. `wrapped.py` learns of the loss from `connections.py`, which waits a minute for a silent connection.
   Silence behind the API server shows only after the timeout, when the result of an ended command is overdue.
3. `resuming.py` tries for 120 s to open a follower, and tells it how many bytes of each stream have arrived.
4. The follower (`store.sh`) sends the rest of both files as they grow. So the caller gets each byte once, and then the
   exit code, even if the command has ended meanwhile. A follower can be lost and replaced too.
5. `resuming.py` has the keeper killed, which frees the files. Otherwise it exits five minutes after both the command
   and its connection have ended.

The client gives a command up if it is not resumable, if it still needs input, if the files were full, or after 120 s
without progress, and at the latest 120 s after its timeout. `supervising.py` then tries to kill it (`killing.py`,
`kill.sh`), and raises ExecInterrupted with the output so far, or WrapperKilled if no connection is to blame. It is
never run again. The timeout keeps running during an outage, but a command that ended in time has its result.

If a resumable command loses its connection before the start report, the follower finds out whether it has started
(`notes.sh`). If not, it never will, and `execution.py` sends it again, up to four times.

The other files:

    arguments.py    validates the arguments of `exec` and `process`
    direct.py       drives a program without the wrapper: in an image without a shell, or for `attach`
    frames.py       encodes input for the listener
    handover.py     passes variables to a command with a terminal
    podspec.py      reads what the wrapper must know from the Pod's spec
    state.py        holds the unread output and the result
    variables.py    restores the variables that a further shell would change
"""
