# Continues reuse.sh for resumable commands, with the processes that __init__.py draws behind the relay.
# A full disk does not disturb the command, and neither does a lost connection once the sender is killed.
#
# The files have no names, so that the command can neither find nor delete them. A process, the keeper, holds stdout
# as 4, stderr as 6 and the notes (notes.sh) as 5. Others open them through /proc, and killing the keeper frees them.

# Sets $sb_tee to a tee that passes on a second line after a pause. That of uutils 0.8 exits instead.
sb_find_tee() {
  for sb_tee in tee gnutee; do
    sb_open_pipe && exec 5>/proc/self/fd/3 || break
    { echo; read -r sb_line <&3; echo; } | $sb_tee | { read -r sb_line; echo >&5; read -r sb_line; } && return
  done
  sb_tee=
  return 1
}

# Opens the keeper's files in the place $1. The folder keeps other users out until they have no names.
sb_open_files() {
  sb_folder=${1%/}/.sandberth-output-$sb_token
  mkdir -m 700 $sb_folder || return
  command exec 4<>$sb_folder/out 5<>$sb_folder/notes 6<>$sb_folder/err
  # Not every file system can open a removed file again.
  rm -rf $sb_folder && [ -f /proc/self/fd/6 ] && printf %s $sb_token >>/proc/self/fd/5
}

# Sets $sb_keeper, if one of the given places takes the files.
sb_start_keeper() {
  [ -n "$sb_tee" ] || sb_find_tee || return
  sb_can_use cat dd mkdir rm sleep $sb_tee wc || return
  for sb_place; do
    # As a reader of this pipe too, the wrapper gets no SIGPIPE once the keeper is killed.
    sb_open_files $sb_place && sb_open_pipe && exec 2<>/proc/self/fd/3 || continue
    trap '' $sb_signals
    (exec <&3 >/dev/null 2>&1 3<&- 9>&-; sb_keep) &
    sb_keeper=$!
    trap : $sb_signals
    return
  done
}

sb_keep() {
  while read -r sb_line; do :; done
  exec sleep $sb_keep_seconds
}

# Starts the keeper's countdown, and waits for its end. The client kills it earlier, once it has the end report.
sb_await_keeper() {
  exec 2>/dev/null
  wait $sb_keeper
}

sb_start_storing() {
  sb_read_notes || exit
  trap '' $sb_signals PIPE
  exec 7>&1 8>&9
  sb_split 4 7
  exec >&5
  sb_split 6 8
  exec 9>&5 5>&-
  trap : $sb_signals
  trap - PIPE
}

# Opens 5 as a pipe to both the keeper's file $1 and the descriptor $2.
sb_split() {
  sb_open_pipe && exec 4>/proc/self/fd/3 || exit
  sb_spawn 3 $2 exec "$sb_cat"
  sb_senders="$sb_senders $!"
  sb_open_pipe && exec 6>/proc/self/fd/3 || exit
  sb_spawn 3 1 sb_store $1
  sb_storers="$sb_storers $!"
  sb_open_pipe && exec 5>/proc/self/fd/3 || exit
  (exec <&3 >&4 2>/dev/null 3<&- 4>&- 5>&- 7>&- 8>&- 9>&-; exec $sb_tee /proc/self/fd/6) &
  sb_tees="$sb_tees $!"
  exec 3<&- 4>&- 6>&-
}

# Copies its input to the keeper's file $1, 256 KiB at most in a round. It stops at a failure, so the file has no gap.
sb_store() {
  exec >/dev/null
  command exec 3>>/proc/$sb_keeper/fd/$1
  while sb_summary=$(LC_ALL=C exec dd bs=4096 count=64 2>&1 >&3); do
    sb_summary=${sb_summary%% records in*}
    sb_reads=${sb_summary##*[!0-9+]} # Such as 3+5, for full and partial blocks.
    # shellcheck disable=SC2004 # Without the $, dash accepts only a number and no sum.
    [ $(($sb_reads)) = 64 ] || return
    sb_read_notes && sb_sizes=$(exec wc -c /proc/$sb_keeper/fd/4 /proc/$sb_keeper/fd/6) || break
    set -- $sb_sizes
    # Leave room for one more round of each of the two storers, and 64 KiB for the notes.
    [ $(($1 + $3)) -le $((sb_max_stored_bytes - 576 * 1024)) ] || break
  done
  sb_note full
  exec "$sb_cat" 3>&- # Some versions of tee hang if this branch ends.
}

# Exits if a follower has withdrawn the command.
sb_claim_command() {
  sb_note started $sb_listener $sb_senders $sb_storers
  sb_read_notes && [ "$sb_claim" = started ] && return
  kill -s KILL $sb_listener
  exit 1
}

# Exits if a part of the chain was killed, so that a client which still waits for the end report turns to the files.
sb_stop_storing() {
  exec >&7 9>&8 7>&- 8>&-
  wait $sb_storers
  for sb_helper in $sb_tees $sb_senders; do wait $sb_helper || [ $? -lt 128 ] || exit 137; done
}

# Takes the place of a lost connection to the process $sb_wrapper. The client has the first $1 bytes of stdout, and $2
# of stderr. It decides by the reports in them whether it has got everything.
sb_follow() {
  sb_polls=0 sb_has_skipped= sb_is_last=
  sb_read_notes
  [ -n "$sb_claim" ] || sb_note withdrawn
  sb_read_notes && [ -n "$sb_claim" ] || exit 1
  [ $sb_claim = started ] || exit $sb_withdrawn
  exec 3</proc/$sb_keeper/fd/4 4</proc/$sb_keeper/fd/6
  set -- $1 $2 $sb_notes
  sb_listener=$3 sb_senders="$4 $5" sb_storer_1=$6 sb_storer_2=$7
  for sb_sender in $sb_senders; do
    sb_read_process /proc/$sb_sender && [ $sb_parent = $sb_wrapper ] && kill -s KILL $sb_sender
  done

  # This connection may be lost too, and writes to it would then block for ever. The client sends nothing more, so this
  # read returns only when the connection ends. It then kills the follower's process group.
  # After `-s KILL`, dash would take the group for an option, and BusyBox does not accept `--` before it.
  { (read -r sb_line <&5; kill -KILL -$sb_leader) & } 5<&0
  until [ -n "$sb_is_last" ]; do
    sb_may_store_more || sb_is_last=yes
    [ -n "$sb_has_skipped" ] || sb_skip $1 $2
    [ -z "$sb_has_skipped" ] || { "$sb_cat" <&3 && "$sb_cat" <&4 >&9; } || break
    sb_polls=$((sb_polls + 1))
    [ -n "$sb_is_last" ] || sb_pause
  done
  kill -s KILL $!
  wait
  # The client reads this code only if the output had no end report, so it always means a failure.
  exit 1
}

# Sleeps 0.02 s while $sb_polls has one digit, and 0.1 s while it has two. Later, or if sleep takes no fractions, 1 s.
sb_pause() {
  case $sb_polls in ?) sleep 0.02 ;; ??) sleep 0.1 ;; *) false ;; esac || sleep 1
}

sb_may_store_more() {
  sb_read_notes && ! sb_is_noted full && sb_is_alive $sb_wrapper || return
  # Input that has not ended within a minute is stuck in a connection whose loss the node has not noticed.
  [ $sb_polls -gt 150 ] && [ -p /proc/$sb_listener/fd/1 ] && return 1
  sb_is_alive $sb_storer_1 || sb_is_alive $sb_storer_2
}

# Moves past the first $1 and $2 bytes, unless the storers are still behind the client.
sb_skip() {
  # shellcheck disable=SC2046 # The output is meant to be split.
  set -- $1 $2 $(wc -c /proc/self/fd/3 /proc/self/fd/4)
  [ "$3" -ge $1 ] && [ "$5" -ge $2 ] || return
  dd bs=1 skip=$1 count=0 <&3 && dd bs=1 skip=$2 count=0 <&4 || exit 1
  sb_has_skipped=yes
}
