# Kills all processes of one command, and prints "done" if none is left. $1 is the process ID of its wrapper, or "none",
# and $2 is its mark in bytes. A process belongs to the command if it has the mark, or if its parent or the leader of
# its session belongs to the command.
wrapper=$1 mark=$2 found=" $1 "
PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH
exec 2>/dev/null

has_mark() {
  # A wrapper that has not started yet, as in a warm Pod that waits for its claim, has the mark only as an argument.
  if [ $wrapper = none ]; then
    arguments=
    read -r arguments <$1/cmdline # This drops the zero bytes between the arguments.
    case $arguments in *"-s$mark") return 0 ;; esac
  fi
  while read -r max kind rest; do
    [ "$kind" = resident ] || continue
    set -- $rest
    [ "$2" = "$mark" ]
    return
  done <$1/limits
  return 1
}

signal_all() {
  signal=$1 found_more= alive= denied=
  for folder in /proc/[0-9]*; do
    pid=${folder#/proc/} stat=
    while IFS= read -r line; do stat=$line; done <$folder/stat
    [ -n "$stat" ] || continue
    set -- ${stat##*) }
    state=$1 parent=$2 session=$4
    case $found in
      *" $pid "*) ;;
      *" $parent "* | *" $session "*) found="$found$pid " found_more=yes ;;
      *) has_mark $folder || continue; found="$found$pid " found_more=yes ;;
    esac
    kill -s $signal $pid || [ $state = Z ] || [ ! -d $folder ] || denied=yes
    [ $state = Z ] || alive=yes
  done
}

# Stop the processes first. Killing a parent would hide its children, and a running process could start new ones.
passes=0 found_more=yes
while [ -n "$found_more" ] && [ $((passes += 1)) -le 20 ]; do signal_all STOP; done

passes=0
while [ $((passes += 1)) -le 50 ]; do
  signal_all KILL
  [ -z "$denied" ] || exit
  [ -n "$alive" ] || { echo done; exit; }
  [ $passes -lt 3 ] || sleep 0.1
done
