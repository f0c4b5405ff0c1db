# Starts a command with its folder, user and environment, and reports the start. __init__.py explains the protocol, and
# wrapper.py sets the variables that describe the command. The prefix sb_ keeps them apart from the container's own.
# This must work in dash, bash and BusyBox. With a terminal it is part of a URL, of which some proxies allow only 8 KiB.
#
# The wrapper's file descriptors, in all of its files. dash has only these ten.
#
#   fd     ordinary command                       resumable command
#   0      the connection's stdin                 the same
#   1, 9   the connection's stdout and stderr     pipes to the two tees
#   2      /dev/null                              a pipe to the keeper, which discards it and waits for its end
#   3      the reading end of the newest pipe     the same
#   4, 6   the command's stdout and stderr        the same, once they have served to set up the keeper and the tees
#   5      temporary                              the same
#   7, 8   closed                                 the connection's stdout and stderr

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

# In a subshell, $$ is still the ID of the main shell.
sb_find_own_pid() {
  set -- /proc/self/task/*
  sb_own_pid=${1##*/}
  [ "$sb_own_pid" != "*" ] || sb_own_pid=0
}

sb_read_clock() {
  read -r sb_clock sb_1 </proc/uptime || sb_clock=0
}

# The kernel credits every process with its container's whole reservation. So where many small ones exhaust a node, it
# would rather kill an idle neighbour's process 1, so the command asks to be killed first. With
# memory.oom.group it does not ask, because that kill would end its own whole Sandbox in place of the neighbour's.
sb_go_first_if_memory_runs_short() {
  read -r sb_kills_all <$sb_cgroup/memory.oom.group || sb_kills_all=0
  [ $sb_kills_all = 1 ] || echo 1000 >/proc/self/oom_score_adj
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
# shellcheck disable=SC2016 # eval expands these words later.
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
  # shellcheck disable=SC3045 # dash, bash and BusyBox all have -m.
  ulimit -S -m $sb_mark
  [ -z "$sb_is_overcommitted" ] || sb_go_first_if_memory_runs_short
  sb_find_own_pid
  sb_read_clock
  exec >&4 2>&6 7>&- 8>&- 9>&-
  eval "$sb_env_defaults"
  sb_count=$#
  eval "set -- $sb_env_added"' "$@"'
  # dash drops the container's variables with names such as a.b. They are still in /proc, and `env` passes them on.
  set -f
  sb_separators=$IFS IFS='
'
  [ -z "$sb_env_can_start" ] || for sb_variable in $sb_environment; do
    case ${sb_variable%%=*} in
      # These patterns match a name that a shell variable cannot have, unless it starts with "-" like an option of env.
      # The dot keeps a newline at the end of the value.
      [!A-Za-z_-]* | [!-]*[!A-Za-z0-9_]*) sb_1=$(printf %s. "$sb_variable" | tr '\001' '\n'); set -- "${sb_1%.}" "$@" ;;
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
      for sb_stream in 0 4 6; do [ -p /proc/self/fd/$sb_stream ] && sb_pipes="$sb_pipes /proc/self/fd/$sb_stream"; done
      # gVisor can change only the owner of a pipe.
      [ -z "$sb_pipes" ] || { chmod a+rw $sb_pipes || chown "$sb_uid" $sb_pipes; } 2>/dev/null
    fi
  fi

  if [ -n "$sb_cwd" ]; then
    case $sb_cwd in \~ | \~/*) sb_cwd=$HOME${sb_cwd#?} ;; /*) ;; *) sb_cwd=./$sb_cwd ;; esac
    cd -P "$sb_cwd" 2>/dev/null || if [ -d "$sb_cwd" ]; then
      sb_give_up $sb_wrong_cwd "cwd: $sb_cwd: Permission denied"
    else
      sb_give_up $sb_wrong_cwd "cwd: $sb_cwd is not a folder in the Sandbox"
    fi
  fi

  sb_report "start $$ $sb_own_pid $sb_clock"
  [ -n "$sb_is_own_script" ] || PATH=$sb_path
  exec "$@" 4>&- 6>&-
}

sb_run_in_terminal() {
  exec 4>&1 6>&9
  [ -z "$sb_user" ] || sb_own_uid=$(id -u)
  (sb_start "$@")
  sb_code=$?
  sb_read_clock
  sb_report "end $sb_code $sb_clock last"
  exit 0
}

set +euf
sb_cgroup=/sys/fs/cgroup
sb_path=$PATH PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH
exec 9>&2 2>/dev/null # The shell's own messages, such as "Killed", are not output of the command.
sb_signals='HUP INT QUIT TERM USR1 USR2' # These reach the wrapper with Ctrl-C, `kill 0` or `pkill sh`.
trap : $sb_signals
# The container's variables, one on each line. A newline within a value becomes the byte 1. Only the exec's first
# process has them all.
sb_environment=$(tr '\000\n' '\n\001' </proc/$sb_leader/environ)
