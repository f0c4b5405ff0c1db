# Ends the processes of one command. A process belongs to it if it has the command's mark, or if its parent or the
# leader of its session belongs to it. If $sb_scope is "group", only the wrapper's children and their process groups do.
# With "foreground", their background jobs are left out.

sb_denied=2 sb_scope=all

# Succeeds if the process whose folder is $1 has the mark $2.
sb_has_mark() {
  while read -r max kind rest; do
    [ "$kind" = resident ] || continue
    # The line is "Max resident set SOFT HARD bytes". So this makes $1 the mark, and $3 the soft limit.
    set -- $2 $rest
    [ "$3" = "$1" ]
    return
  done <$1/limits
  return 1
}

# Like sb_has_mark, but remembers the processes without the mark, because reading is slow under gVisor. It remembers
# nothing if the wrapper's process ID is unknown: the wrapper has then not been stopped, and may still mark a process.
sb_is_marked() {
  case $unmarked in *" $1 "*) return 1 ;; esac
  sb_has_mark $1 $mark && return
  [ $wrapper = none ] || unmarked="$unmarked$1 "
  return 1
}

# Succeeds if the process that sb_signal_all has just read is an orphan, or ignores HUP or INT, as after nohup or "&".
sb_is_background_job() {
  case $found in *" $parent "*) [ $((ignored & 3)) != 0 ] || return ;; esac
  sb_is_marked $folder
}

# Succeeds if the process that sb_signal_all has just read belongs to the command.
sb_belongs() {
  if [ $sb_scope != all ]; then
    [ $parent != $wrapper ] || return 0
    case $found in *" $group "*) [ $sb_scope = group ] || ! sb_is_background_job ;; *) return 1 ;; esac
  else
    case $found in *" $parent "* | *" $session "*) ;; *) sb_is_marked $folder ;; esac
  fi
}

# Sends the signal $1 to the command's processes, and adds new ones to $found. Sets $found_more if there were new ones,
# $alive if any is still alive, and $denied if one may not be signalled.
sb_signal_all() {
  signal=$1 found_more= alive= denied=
  for folder in /proc/[0-9]*; do
    pid=${folder#/proc/} stat=
    while IFS= read -r line; do stat=$line; done <$folder/stat
    [ -n "$stat" ] && [ $pid != "$caller" ] || continue
    set -- ${stat##*) }
    state=$1 parent=$2 group=$3 session=$4 ignored=${31}
    case $found in
      *" $pid "*) ;;
      *) sb_belongs || continue; found="$found$pid " found_more=yes ;;
    esac
    [ $state != Z ] || continue
    alive=yes
    # A file call that is replacing a file ends by itself, and would otherwise leave a part of it.
    [ $signal = KILL ] && sb_has_mark $folder $sb_protected_mark && kill -s CONT $pid && continue
    kill -s $signal $pid || [ ! -d $folder ] || denied=yes
  done
}

# Killing a parent would hide its children, and a running process could start new ones. So all are stopped first.
sb_stop_all() {
  passes=0 found_more=yes
  while [ -n "$found_more" ] && [ $((passes += 1)) -le 20 ]; do sb_signal_all STOP; done
}

# Sets $state to that of the process $1, or to Z if it is gone.
sb_read_state() {
  stat=
  while IFS= read -r line; do stat=$line; done </proc/$1/stat
  set -- ${stat##*) }
  state=${1:-Z}
}

sb_has_ended() {
  sb_read_state $1
  [ $state = Z ]
}

# Succeeds if the command $1 is over, and not because of an earlier sb_kill. $2 is its wrapper.
sb_has_ended_by_itself() {
  sb_has_ended $1 || return
  sb_is_noted ended && return
  sb_read_state $2
  [ $state != Z ] && [ $state != T ]
}

# Succeeds if no process is left, and returns $sb_denied if one may not be killed. $1 is the process ID of the wrapper,
# or "none", and $2 is the mark in bytes. With $3, they first get TERM and two seconds to clean up. $4 is the caller's
# own process ID, if the wrapper has started it. The wrapper's session and group have the ID $sb_leader, if that is set.
sb_kill() {
  wrapper=$1 mark=$2 with_grace=$3 caller=$4 found=" $1 $sb_leader " unmarked=" "
  sb_stop_all
  if [ -n "$with_grace" ]; then
    # The wrapper and its helpers have no mark, and stay stopped.
    marked= tenths=0
    for pid in $found; do sb_is_marked /proc/$pid && marked="$marked $pid"; done
    kill -s TERM $marked
    kill -s CONT $marked
    for pid in $marked; do
      until sb_has_ended $pid || [ $((tenths += 1)) -gt 20 ]; do sleep 0.1; done
    done
    sb_stop_all
  fi

  # Survivors may still hold the command's pipes, and would die of SIGPIPE without a reader.
  [ $sb_scope = all ] || for pipe in /proc/"$wrapper"/fd/[3-6]; do
    [ -p $pipe ] && { cat <&3 >/dev/null & } 3<$pipe
  done

  passes=0
  while [ $((passes += 1)) -le 50 ]; do
    sb_signal_all KILL
    [ -z "$denied" ] || return $sb_denied
    [ -n "$alive" ] || return 0
    [ $passes -lt 3 ] || sleep 0.1
  done
  return 1
}
