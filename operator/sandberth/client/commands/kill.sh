# Kills all processes of one command, and prints "done" if none is left. $1 is the process ID of its wrapper, or "none",
# and $2 is its mark in bytes. With $3, they first get TERM and two seconds to clean up. A process belongs to the command
# if it has the mark, or if its parent or the leader of its session belongs to the command.
wrapper=$1 mark=$2 with_grace=$3 found=" $1 " unmarked=" "
PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH
exec 2>/dev/null

has_mark() {
  # A wrapper that has not started yet, as in a warm Pod that waits for its claim, has the mark only as an argument.
  if [ $wrapper = none ]; then
    arguments=
    read -r arguments <$1/cmdline # This drops the zero bytes between the arguments.
    case $arguments in *"-s$mark") return 0 ;; esac
  else
    # The shell reads byte by byte, which is slow under gVisor, so each process is checked once.
    case $unmarked in *" $1 "*) return 1 ;; esac
  fi
  while read -r max kind rest; do
    [ "$kind" = resident ] || continue
    set -- $1 $rest
    [ "$3" = "$mark" ] && return
    unmarked="$unmarked$1 "
    break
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

# Killing a parent would hide its children, and a running process could start new ones. So all are stopped first.
stop_all() {
  passes=0 found_more=yes
  while [ -n "$found_more" ] && [ $((passes += 1)) -le 20 ]; do signal_all STOP; done
}

has_ended() {
  read -r stat </proc/$1/stat || return 0
  case ${stat##*) } in Z*) return 0 ;; *) return 1 ;; esac
}

stop_all
if [ -n "$with_grace" ]; then
  # The wrapper and its relays have no mark, and stay stopped.
  marked= tenths=0
  for pid in $found; do has_mark /proc/$pid && marked="$marked $pid"; done
  kill -s TERM $marked
  kill -s CONT $marked
  for pid in $marked; do
    until has_ended $pid || [ $((tenths += 1)) -gt 20 ]; do sleep 0.1; done
  done
  stop_all
fi

passes=0
while [ $((passes += 1)) -le 50 ]; do
  signal_all KILL
  [ -z "$denied" ] || exit
  [ -n "$alive" ] || { echo done; exit; }
  [ $passes -lt 3 ] || sleep 0.1
done
