# Continues reuse.sh for resumable commands. A folder gets a copy of all that goes to the connection, reports included:
#
#   relay -> tee -+-> sender -> connection
#                 +-> storer -> file "out" or "err"
#
# tee goes on if either branch ends. So a full disk does not disturb the command, and neither does a lost connection
# once the sender is killed. Meanwhile 7 and 8 hold the connection, and 1 and 9 lead to the tees.
#
# The folder also has the files "claim", "full" once a storer has given up, and "ended" once the command is over.

# Creates $sb_folder in the first of the given places that takes it. $1 is the command's working folder, which is left out.
sb_make_folder() {
  sb_can_use cat dd mkdir rm sleep tee wc || return
  case $1 in "~" | "~/"*) sb_work=$HOME${1#?} ;; *) sb_work=${1:-.} ;; esac
  shift
  for sb_place; do
    # Skip this place if it is the working folder, or if its parent is, other than the root.
    [ "$sb_work" -ef $sb_place ] || [ "$sb_work" -ef "${sb_place%/*}" ] && continue
    sb_folder=${sb_place%/}/.sandberth-output-$$-$sb_token
    mkdir -m 700 $sb_folder || continue
    true >$sb_folder/out && true >$sb_folder/err && return
    rm -rf $sb_folder
  done
  sb_folder=
}

# Removes the folders of finished commands whose clients have not come back for five minutes.
sb_sweep() {
  sb_has_swept=yes
  for sb_place in $sb_places; do
    for sb_old in ${sb_place%/}/.sandberth-output-*; do
      [ -O "$sb_old" ] || continue
      sb_owner=${sb_old#*-output-}
      [ -d "/proc/${sb_owner%%-*}" ] && [ ! -e "$sb_old/ended" ] && continue
      sb_recent=$(find "$sb_old" -mmin -5) && [ -z "$sb_recent" ] && rm -rf "$sb_old"
    done
  done
}

# Creates the file "claim" with the text $1. Either the wrapper or a follower succeeds, never both.
sb_claim() {
  set -C
  printf "$1" >$sb_folder/claim
  # Keep the exit code in $1.
  set -- $?
  set +C
  return $1
}

sb_start_storing() {
  sb_claim "" || exit
  trap '' $sb_signals PIPE
  exec 7>&1 8>&9
  sb_split out 7
  exec >&5
  sb_split err 8
  exec 9>&5 5>&-
  trap : $sb_signals
  trap - PIPE
}

# Opens 5 as a pipe to both the file $1 and the descriptor $2.
sb_split() {
  sb_open_pipe && exec 4>/proc/self/fd/3 5>&- || exit
  "$sb_cat" <&3 >&$2 3<&- 4>&- 7>&- 8>&- 9>&- &
  sb_senders="$sb_senders $!"
  sb_open_pipe && exec 6>/proc/self/fd/3 || exit
  (exec <&3 >/dev/null 3>>$sb_folder/$1 4>&- 6>&- 7>&- 8>&- 9>&-; sb_store) &
  sb_storers="$sb_storers $!"
  sb_open_pipe && exec 5>/proc/self/fd/3 || exit
  tee /proc/self/fd/6 <&3 >&4 3<&- 4>&- 5>&- 7>&- 8>&- 9>&- &
  sb_tees="$sb_tees $!"
  exec 3<&- 4>&- 6>&-
}

# Copies its input to 3, in rounds of at most 256 KiB. It stops at the first failure, so the file never has a gap.
sb_store() {
  while sb_summary=$(LC_ALL=C exec dd bs=4096 count=64 2>&1 >&3); do
    sb_summary=${sb_summary%% records in*}
    sb_reads=${sb_summary##*[!0-9+]} # Such as 3+5, for full and partial blocks.
    [ $(($sb_reads)) = 64 ] || return
    set -- $(exec wc -c $sb_folder/out $sb_folder/err)
    # Leave room for one more round of each of the two storers, and 64 KiB for the folder itself.
    [ $(($1 + $3)) -le $((sb_max_stored_bytes - 576 * 1024)) ] || break
  done
  [ ! -e $sb_folder/out ] || true >$sb_folder/full
}

# Exits if a part of the chain was killed, so that a client which still waits for the end report turns to the files.
sb_stop_storing() {
  exec >&7 9>&8 7>&- 8>&-
  wait $sb_storers
  for sb_helper in $sb_tees $sb_senders; do wait $sb_helper || [ $? -lt 128 ] || exit 137; done
}

# The client removes the folder when it has the end report. After a lost connection, that may take minutes.
sb_await_removal() {
  sb_seconds=0
  while [ -d $sb_folder ]; do
    [ $((sb_seconds += 1)) -le 300 ] || { rm -rf $sb_folder; return; }
    sleep 1
  done
}

# Takes the place of a lost connection. $1 is the folder, and $2 the wrapper's process ID. The client has the first $3
# bytes of "out", and $4 of "err". It decides by the reports in them whether it has got everything.
sb_follow() {
  sb_folder=$1 sb_wrapper=$2 sb_polls=0 sb_has_skipped= sb_is_last=
  sb_claim 'withdrawn\n'
  exec 3<$sb_folder/out 4<$sb_folder/err
  until read -r sb_listener sb_sender_1 sb_sender_2 sb_storer_1 sb_storer_2 <$sb_folder/claim; do
    [ $((sb_polls += 1)) -le 100 ] && sb_is_alive $sb_wrapper || exit 1
    sb_pause
  done
  [ $sb_listener != withdrawn ] || exit $sb_withdrawn
  for sb_sender in $sb_sender_1 $sb_sender_2; do
    sb_read_process /proc/$sb_sender && [ $sb_parent = $sb_wrapper ] && kill -s KILL $sb_sender
  done

  # This connection may be lost too, and writes to it would then block for ever. The client sends nothing more, so this
  # read returns only when the connection ends. It then kills the follower's process group.
  { (read -r sb_line <&5; kill -s KILL -$$) & } 5<&0
  until [ -n "$sb_is_last" ]; do
    sb_may_store_more || sb_is_last=yes
    [ -n "$sb_has_skipped" ] || sb_skip $3 $4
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
  [ -d $sb_folder ] && [ ! -e $sb_folder/full ] && sb_is_alive $sb_wrapper || return
  # Input that has not ended within a minute is stuck in a connection whose loss the node has not noticed.
  [ $sb_polls -gt 150 ] && [ -p /proc/$sb_listener/fd/1 ] && return 1
  sb_is_alive $sb_storer_1 || sb_is_alive $sb_storer_2
}

# Moves past the first $1 and $2 bytes, unless the storers are still behind the client.
sb_skip() {
  set -- $1 $2 $(wc -c $sb_folder/out $sb_folder/err)
  [ "$3" -ge $1 ] && [ "$5" -ge $2 ] || return
  dd bs=1 skip=$1 count=0 <&3 && dd bs=1 skip=$2 count=0 <&4 || exit 1
  sb_has_skipped=yes
}
