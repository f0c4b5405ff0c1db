# Continues wrapper.sh for commands without a terminal. sb_run gives each one pipes of its own, reports its end, and
# decides whether the shell can run another. Starting a program is slow under gVisor, so builtins do most of the work.

# Opens the reading end of a new pipe as 3. A here-document is one, except in bash before 5.1.
# The caller gets the writing end by opening /proc/self/fd/3 for writing.
sb_open_pipe() {
  command exec 3<<END && read -r sb_line <&3
.
END
  [ -p /proc/self/fd/3 ] && return
  # shellcheck disable=SC3040 # Only bash gets that far.
  [ -n "$BASH_VERSION" ] && set +o posix && eval 'exec 3< <(:)' && set -o posix
}

# Starts a helper that reads the descriptor $1, writes to $2 and holds no other. The remaining arguments are its command.
sb_spawn() {
  (exec <&$1 >&$2 2>/dev/null 3<&- 4>&- 5<&- 6>&- 7>&- 8>&- 9>&-; shift 2; "$@") &
}

# Gives the command pipes of its own, and starts a relay for each that copies it to the connection.
sb_start_relays() {
  [ -n "$sb_cat" ] || return
  sb_open_pipe && command exec 6>/proc/self/fd/3 5<&3 && sb_open_pipe && command exec 4>/proc/self/fd/3 || return
  trap '' $sb_signals
  sb_spawn 3 1 exec "$sb_cat"
  sb_relays=$!
  sb_spawn 5 9 exec "$sb_cat"
  sb_relays="$sb_relays $!"
  trap : $sb_signals
}

sb_list_processes() {
  set -- /proc/[0-9]*
  sb_processes=" $* "
}

# Sets $sb_state, $sb_parent and $sb_session for the process whose folder is $1. Fails if it is gone.
sb_read_process() {
  sb_stat=
  while IFS= read -r sb_line; do sb_stat=$sb_line; done <$1/stat
  set -- ${sb_stat##*) }
  sb_state=$1 sb_parent=$2 sb_session=$4
  [ -n "$sb_stat" ]
}

# Succeeds if the command may have left a process: a new one in this session, or an orphan that could hold its pipes.
sb_has_leftovers() {
  for sb_pass in 1 2 3 4 5; do
    sb_known=$sb_processes sb_has_vanished=
    sb_list_processes
    [ "$sb_processes" = "$sb_known" ] && return 1
    for sb_process in $sb_processes; do
      case $sb_known in *" $sb_process "*) continue ;; esac
      sb_read_process $sb_process || sb_has_vanished=yes
      case " $sb_storers $sb_listener " in *" ${sb_parent:-none} "*) continue ;; esac
      [ "$sb_session" = "$sb_own_session" ] && return 0
      [ "$sb_parent" = 1 ] && [ -z "$sb_detaches" ] && return 0
    done
    # A process that ended meanwhile may have forked first.
    [ -n "$sb_has_vanished" ] || return 1
  done
  return 0
}

sb_count_oom_kills() {
  sb_oom_kills=
  for sb_file in $sb_cgroup/memory.events $sb_cgroup/memory/memory.oom_control; do
    [ -r $sb_file ] && while read -r sb_1 sb_2; do [ "$sb_1" = oom_kill ] && sb_oom_kills=$sb_2; done <$sb_file
  done
}

# On cgroup v2 a privileged container shares its node's view, and would count every kill that the node has ever seen.
sb_sees_cgroup_of_node() {
  read -r sb_1 </proc/self/cgroup || return
  case $sb_1 in 0::*kubepods*) ;; *) false ;; esac
}

# Succeeds if the container has always stayed clearly below its limit. Its counters cannot tell, because the Pod's cgroup
# reaches the same limit a little earlier.
sb_has_kept_its_limit() {
  [ -z "$sb_has_pod_limit" ] || return
  set -- $sb_cgroup/memory.peak $sb_cgroup/memory.max
  [ -r $1 ] || set -- $sb_cgroup/memory/memory.max_usage_in_bytes $sb_cgroup/memory/memory.limit_in_bytes
  read -r sb_peak <$1 && read -r sb_limit <$2 && [ $sb_limit != max ] || return
  # shellcheck disable=SC2017 # Multiplying first would overflow where there is no limit.
  [ $sb_peak -lt $((sb_limit / 10 * 9 - 8 * 1024 * 1024)) ]
}

# Sets $sb_memory to the last part of the end report, and prints an explanation if the command itself was killed.
sb_explain_memory_kills() {
  sb_memory=
  sb_count_oom_kills
  [ "$sb_oom_kills" != "$sb_earlier_oom_kills" ] || return
  if sb_has_kept_its_limit; then
    sb_memory=" node"
    set -- "its node ran out of memory, although the Sandbox kept its limit; trying again is likely to work"
  else
    sb_memory=" unsure"
    set -- "the Sandbox ran out of memory, or else its node did; raise its memory limit if that is too low"
  fi
  [ $sb_code != 137 ] || echo "sandberth: the command was killed because $1" >&6
}

# Exits if a relay was killed. The client would otherwise wait for an end report that never comes.
sb_close_output() {
  exec 4>&- 6>&-
  for sb_relay in $sb_relays; do wait $sb_relay || exit; done
  [ -z "$sb_keeper" ] || sb_stop_storing
}

sb_is_alive() {
  sb_read_process /proc/$1 && [ $sb_state != Z ]
}

sb_relay_after() {
  while sb_is_alive $1; do sleep 0.1 || sleep 1; done
  exec "$sb_cat"
}

# Gives the remaining processes two seconds to close the pipes, as Docker does, because one such as `tee` may still have
# output. $1 and $2 are the relays, which end when their pipe has no writer left.
sb_await_output() {
  exec 3</proc/self/fd/4 5</proc/self/fd/6 4>&- 6>&-
  for sb_pause in 0.002 0.008 0.02 0.02 0.05 0.1 0.1 0.2 0.25 0.25 0.25 0.25 0.5; do
    sb_is_alive $1 || sb_is_alive $2 || break
    sleep $sb_pause || { sleep 2; break; }
  done
  # The end report needs the pipes again. A relay may be just about to end, so each gets a successor.
  exec 4>/proc/self/fd/3 6>/proc/self/fd/5
  sb_spawn 3 1 sb_relay_after $1
  sb_relays=$!
  sb_spawn 5 9 sb_relay_after $2
  sb_relays="$sb_relays $!"
  for sb_relay; do sb_is_alive $sb_relay && sb_relays="$sb_relays $sb_relay"; done
  exec 3<&- 5<&-
}

# Waits until the client has read the end report, and exits.
sb_retire() {
  [ -n "$sb_leftovers" ] || sb_close_output
  sb_exit_code=0
  if [ -n "$sb_listener" ]; then
    # If the end report was lost with the killed helpers, the client would take 0 for a restart of the kubelet.
    wait $sb_listener || [ $? != 137 ] || sb_exit_code=137
  elif [ "$sb_stdin" = raw ]; then
    cat >/dev/null 4>&- 6>&- # Input that the command has not read would block the connection.
  else
    while read -r sb_line; do :; done
  fi
  # Discard what the remaining processes print from now on. Without a reader they would block or die of SIGPIPE.
  # The end of raw input does not show that the client has the end report.
  if [ -n "$sb_leftovers" ] && [ "$sb_stdin" != raw ]; then
    exec 3</proc/self/fd/4 5</proc/self/fd/6 4>&- 6>&- >/dev/null 7>&- 8>&- 9>&-
    [ -z "$sb_keeper" ] || sb_await_keeper
    kill -s KILL $sb_relays
    cat <&3 &
    cat <&5
  fi
  exec 2>/dev/null 4>&- 6>&-
  wait
  exit $sb_exit_code
}

# Runs the command in "$@". Returns only if the shell can run another one.
sb_run() {
  sb_relays= sb_leftovers= sb_listener= sb_pulse= sb_senders= sb_storers= sb_tees=
  [ -z "$sb_keeper" ] || sb_start_storing
  sb_start_relays || exec 4>&1 6>&9
  exec 3<&- 5<&-
  [ -z "$sb_user" ] || [ -n "$sb_own_uid" ] || sb_own_uid=$(id -u)
  # A listener is needed if input comes in frames, or if output is stored.
  [ "$sb_stdin" != frames ] && [ -z "$sb_keeper" ] || sb_start_listener
  [ -z "$sb_keeper" ] || sb_claim_command
  sb_count_oom_kills
  sb_earlier_oom_kills=$sb_oom_kills
  [ -z "$sb_is_probe" ] || sb_sees_cgroup_of_node || sb_earlier_oom_kills=${sb_oom_kills:+0}
  sb_list_processes

  # shellcheck disable=SC2059 # The client encodes the input as a format, which can hold any byte.
  case $sb_stdin in
    frames) (exec <&3 3<&-; sb_start "$@") ;;
    raw) (sb_start "$@") ;;
    # The container may have turned on pipefail, so unread input must not count as a failure.
    embedded) { trap '' PIPE; printf "$sb_input"; :; } 4>&- 6>&- 9>&- | (sb_start "$@") ;;
    *) (sb_start "$@" </dev/null) ;;
  esac
  sb_code=$?
  sb_read_clock
  exec 3<&-
  [ -z "$sb_pulse" ] || sb_stop_pulse
  sb_note ended

  sb_explain_memory_kills

  sb_has_leftovers && sb_leftovers=yes
  [ -n "$sb_leftovers" ] && [ -n "$sb_relays" ] && command -v sleep >/dev/null && sb_await_output $sb_relays
  if [ -n "$sb_relays" ] && [ -n "$sb_may_reuse" ] && [ "$sb_stdin" != raw ] && [ -z "$sb_leftovers" ]; then
    sb_report "end $sb_code $sb_clock next$sb_memory"
    sb_close_output
    [ -z "$sb_listener" ] || wait $sb_listener || exit
    [ -z "$sb_keeper" ] || sb_await_keeper
    return
  fi
  sb_report "end $sb_code $sb_clock last$sb_memory"
  sb_retire
}

# Exits unless a command would find this shell as it finds a new one.
sb_confirm() {
  [ -e /proc/$sb_leader/fd/0 ] || exit # Without its leader, the exec is about to end.
  [ . -ef "$PWD" ] && command -v "$sb_cat" >/dev/null || exit
}

# Succeeds if this shell can make pipes, and the image has the given programs.
sb_can_use() {
  for sb_program; do command -v $sb_program >/dev/null || return; done
  sb_open_pipe
  # Keep the exit code in $1, because a shell has no local variables.
  set -- $?
  exec 3<&-
  return $1
}

# Tells the client on both streams how the next command can run. $1 is a token, and $2 says whether input will be
# streamed. The other arguments are the places in which output may be stored.
sb_prepare() {
  sb_token=$1 sb_streaming=raw sb_keeper=
  [ -z "$2" ] || { sb_can_use cat sleep && dd iflag=fullblock count=0 </dev/null && sb_streaming=frames; }
  if [ $# -gt 2 ] && { [ -z "$2" ] || [ $sb_streaming = frames ]; }; then
    shift 2
    sb_start_keeper "$@"
    exec 3<&- 4>&- 5>&- 6>&-
  fi
  sb_read_clock
  for sb_stream in 1 9; do echo $sb_token $$ $sb_leader $sb_streaming ${sb_keeper:-0} $sb_clock >&$sb_stream; done
}

sb_cat=$(command -v cat) sb_own_uid= sb_tee=
sb_read_process /proc/$$
sb_own_session=$sb_session
