# Defines sb_run, which runs one command and reports its start and its exit code. wrapper.py explains the protocol, and
# sets the variables that describe the command. The prefix sb_ keeps names apart from the container's own variables.
# This must work in dash, bash and BusyBox. Starting a program is slow under gVisor, so builtins do most of the work.
#
# File descriptors: 1 and 9 are the connection's stdout and stderr, and 4 and 6 those of the command.

sb_report() {
  for sb_stream in $sb_streams; do
    # The command may have made the stream non-blocking. Opening it again gives a blocking one.
    printf '\036%s%s\036' $sb_token "$1" >&$sb_stream || printf '\036%s%s\036' $sb_token "$1" >/proc/self/fd/$sb_stream
  done
}

# Ends without a start report. The exit code $1 tells the client which error to raise, and $2 is its message.
sb_give_up() {
  printf '%s\n' "$2" >&2
  exit $1
}

# Looks up the user $1 and the group $2. As in Docker, a UID need not be in /etc/passwd, and then has the group 0.
sb_find_user() {
  sb_name= sb_uid=$1 sb_gid=0 sb_home=/
  while IFS=: read -r sb_1 sb_2 sb_3 sb_4 sb_5 sb_6 sb_7 || [ -n "$sb_1" ]; do
    case $1 in "$sb_1" | "$sb_3") sb_name=$sb_1 sb_uid=$sb_3 sb_gid=$sb_4 sb_home=$sb_6; break ;; esac
  done </etc/passwd
  case $sb_uid in *[!0-9]*) sb_give_up $sb_wrong_user "user: the image has no user $1; give a name from /etc/passwd, or a UID" ;; esac
  [ -n "$2" ] || return
  sb_gid=$2
  while IFS=: read -r sb_1 sb_2 sb_3 sb_4 || [ -n "$sb_1" ]; do
    case $2 in "$sb_1") sb_gid=$sb_3; break ;; esac
  done </etc/group
  case $sb_gid in *[!0-9]*) sb_give_up $sb_wrong_user "user: the image has no group $2; give a name from /etc/group, or a GID" ;; esac
}

sb_is_current_user() {
  [ "$sb_uid" = "$sb_own_uid" ] && { [ -z "$sb_group" ] || [ "$sb_gid" = "$(id -g)" ]; }
}

# Sets $sb_switch to the words that run a command as the user. Each program is tried first, because its failure could
# later not be told from an exit code of the command.
sb_find_switch() {
  [ "$sb_own_uid" = 0 ] || sb_give_up $sb_wrong_user "user: the container runs as UID $sb_own_uid, and only root can switch to $sb_user; create the Sandbox with runAs: AlwaysRoot"
  sb_groups=--clear-groups
  [ -n "$sb_name" ] && [ -z "$sb_group" ] && sb_groups=--init-groups
  sb_program=$(command -v setpriv) sb_switch='"$sb_program" --reuid=$sb_uid --regid=$sb_gid $sb_groups --'
  eval "$sb_switch true" </dev/null >/dev/null 2>&1 && return
  sb_program=$(command -v su) sb_shell=/bin/sh sb_exec='exec "$@"'
  [ -x $sb_shell ] || sb_shell=$(command -v sh)
  sb_switch='"$sb_program" -m -s "$sb_shell" -c "$sb_exec" -- "$sb_name" sh'
  [ $sb_groups = --init-groups ] && eval "$sb_switch true" </dev/null >/dev/null 2>&1 && return
  sb_give_up $sb_wrong_user "user: cannot switch to $sb_user; the container needs the capabilities SETUID and SETGID, and the image needs setpriv from util-linux, or su for a user in /etc/passwd without a group"
}

# Prepares the folder, the user and the variables, and replaces this subshell with the command.
sb_start() {
  ulimit -S -m $sb_mark
  exec >&4 2>&6 9>&-
  sb_count=$#
  eval "set -- $sb_env_added"' "$@"'
  # dash drops the container's variables with names such as a.b. They are still in /proc, and `env` passes them on.
  set -f
  sb_separators=$IFS IFS='
'
  [ -z "$sb_env_can_start" ] || for sb_variable in $sb_environment; do
    case ${sb_variable%%=*} in
      [!A-Za-z_-]* | [!-]*[!A-Za-z0-9_]*) set -- "$(printf %s "$sb_variable" | tr '\001' '\n')" "$@" ;;
    esac
  done 2>/dev/null
  IFS=$sb_separators
  if [ -n "$sb_env_removed" ] || [ $# != $sb_count ]; then
    sb_env=$(command -v env) || sb_give_up 1 "env= needs the program env in the image"
    eval 'set -- "$sb_env" '"$sb_env_removed"' "$@"'
  fi

  if [ -n "$sb_user" ]; then
    sb_find_user 0 2>/dev/null
    sb_root_home=$sb_home
    sb_find_user "$sb_user" "$sb_group"
    if ! sb_is_current_user; then
      sb_find_switch
      eval "set -- $sb_switch"' "$@"'
      # The runtime has set HOME to root's, unless the container has a HOME of its own.
      case $HOME in "" | "$sb_root_home") export HOME="$sb_home" ;; esac
      export USER="${sb_name:-$sb_uid}" LOGNAME="${sb_name:-$sb_uid}"
      # Otherwise the user could not open /dev/stdout and the like, which belong to root. No later command uses them.
      sb_pipes=
      for sb_stream in 0 1 2; do [ -p /proc/self/fd/$sb_stream ] && sb_pipes="$sb_pipes /proc/self/fd/$sb_stream"; done
      [ -z "$sb_pipes" ] || chmod a+rw $sb_pipes
    fi
  fi

  if [ -n "$sb_cwd" ]; then
    case $sb_cwd in "~" | "~/"*) sb_cwd=$HOME${sb_cwd#?} ;; /*) ;; *) sb_cwd=./$sb_cwd ;; esac
    cd -P "$sb_cwd" 2>/dev/null || if [ -d "$sb_cwd" ]; then
      sb_give_up $sb_wrong_cwd "cwd: $sb_cwd: Permission denied"
    else
      sb_give_up $sb_wrong_cwd "cwd: $sb_cwd is not a folder in the Sandbox"
    fi
  fi

  sb_report "start $$"
  [ -n "$sb_is_own_script" ] || PATH=$sb_path
  exec "$@" 4>&- 6>&-
}

# Opens the reading end of a new pipe as 3. A here-document is one, except in bash before 5.1.
sb_open_pipe() {
  command exec 3<<END && read -r sb_line <&3
.
END
  [ -p /proc/self/fd/3 ] && return
  [ -n "$BASH_VERSION" ] && set +o posix && eval 'exec 3< <(:)' && set -o posix
}

# Gives the command pipes of its own, and starts a relay for each that copies it to the connection.
sb_start_relays() {
  [ -z "$sb_tty" ] && [ -n "$sb_cat" ] || return
  sb_open_pipe && command exec 6>/proc/self/fd/3 5<&3 && sb_open_pipe && command exec 4>/proc/self/fd/3 || return
  trap '' $sb_signals
  "$sb_cat" <&3 3<&- 4>&- 5<&- 6>&- 9>&- &
  sb_relays=$!
  "$sb_cat" <&5 >&9 3<&- 4>&- 5<&- 6>&- 9>&- &
  sb_relays="$sb_relays $!"
  trap : $sb_signals
}

sb_list_processes() {
  set -- /proc/[0-9]*
  sb_processes=" $* "
}

# Sets $sb_parent and $sb_session for the process whose folder is $1. Fails if it is gone.
sb_read_process() {
  sb_stat=
  while IFS= read -r sb_line; do sb_stat=$sb_line; done <$1/stat
  set -- ${sb_stat##*) }
  sb_parent=$2 sb_session=$4
  [ -n "$sb_stat" ]
}

# Succeeds if the command may have left a process behind: a new one that is in this session, or is an orphan.
sb_has_leftovers() {
  for sb_pass in 1 2 3 4 5; do
    sb_known=$sb_processes sb_has_vanished=
    sb_list_processes
    [ "$sb_processes" = "$sb_known" ] && return 1
    for sb_process in $sb_processes; do
      case $sb_known in *" $sb_process "*) continue ;; esac
      sb_read_process $sb_process || sb_has_vanished=yes
      [ "$sb_session" = "$sb_own_session" ] || [ "$sb_parent" = 1 ] && return 0
    done
    # A process that ended meanwhile may have forked first.
    [ -n "$sb_has_vanished" ] || return 1
  done
  return 0
}

sb_count_oom_kills() {
  sb_oom_kills=
  for sb_file in /sys/fs/cgroup/memory.events /sys/fs/cgroup/memory/memory.oom_control; do
    [ -r $sb_file ] && while read -r sb_1 sb_2; do [ "$sb_1" = oom_kill ] && sb_oom_kills=$sb_2; done <$sb_file
  done
}

# Exits if a relay was killed. The client would otherwise wait for the end report in vain.
sb_close_output() {
  exec 4>&- 6>&-
  for sb_relay in $sb_relays; do wait $sb_relay || exit; done
}

# Waits until the client has read the end report, and exits.
sb_retire() {
  [ -n "$sb_leftovers" ] || sb_close_output
  # Input that the command has not read would block the connection, so discard it.
  [ -n "$sb_stdin" ] && cat >/dev/null 4>&- 6>&- || while read -r sb_line; do :; done
  [ $sb_holder = 0 ] || wait $sb_holder
  # Discard what the remaining processes print from now on. Without a reader they would block or die of SIGPIPE.
  if [ -n "$sb_leftovers" ] && { [ -z "$sb_stdin" ] || [ $sb_holder != 0 ]; }; then
    exec 3</proc/self/fd/4 5</proc/self/fd/6 4>&- 6>&- >/dev/null 9>&-
    kill -s KILL $sb_relays
    cat <&3 &
    cat <&5
  fi
  exec 4>&- 6>&-
  wait
  exit 0
}

# Runs the command in "$@". Returns only if the shell can run another one.
sb_run() {
  sb_relays= sb_leftovers= sb_holder=0
  sb_start_relays || exec 4>&1 6>&9
  exec 3<&- 5<&-
  [ -z "$sb_user" ] || [ -n "$sb_own_uid" ] || sb_own_uid=$(id -u)
  sb_count_oom_kills
  sb_earlier_oom_kills=$sb_oom_kills
  sb_list_processes

  if [ -n "$sb_stdin$sb_tty" ]; then
    (sb_start "$@")
  elif [ -n "$sb_has_input" ]; then
    printf "$sb_input" 4>&- 6>&- 9>&- | (sb_start "$@")
  else
    (sb_start "$@" </dev/null)
  fi
  sb_code=$?

  [ $sb_code = 137 ] && sb_count_oom_kills
  [ "$sb_oom_kills" = "$sb_earlier_oom_kills" ] ||
    echo "sandberth: the command was killed because the Sandbox ran out of memory; raise its memory limit" >&6
  if [ -n "$sb_tty" ]; then
    sb_report "end $sb_code 0 last"
    exit
  fi

  sb_has_leftovers && sb_leftovers=yes
  if [ -n "$sb_relays" ] && [ -n "$sb_may_reuse" ] && [ -z "$sb_stdin$sb_leftovers" ]; then
    sb_report "end $sb_code 0 next"
    sb_close_output
    return
  fi
  if [ -n "$sb_stdin" ] && [ -n "$sb_lossless$sb_leftovers" ] && command -v sleep >/dev/null; then
    sleep 86400 >/dev/null 4>&- 6>&- 9>&- &
    sb_holder=$!
  fi
  sb_report "end $sb_code $sb_holder last"
  sb_retire
}

# Prints $1 if a command would find this shell as it finds a new one, and exits otherwise.
sb_confirm() {
  [ . -ef "$PWD" ] && command -v "$sb_cat" >/dev/null && printf %s $1 || exit
}

set +euf
sb_path=$PATH PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH
exec 9>&2 2>/dev/null # The shell's own messages, such as "Killed", are not output of the command.
sb_signals='HUP INT QUIT TERM USR1 USR2' # These reach the wrapper with Ctrl-C, `kill 0` or `pkill sh`.
trap : $sb_signals
sb_cat=$(command -v cat) sb_environment=$(tr '\000\n' '\n\001' </proc/$$/environ) sb_own_uid=
sb_read_process /proc/$$
sb_own_session=$sb_session
