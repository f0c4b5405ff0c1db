# Runs the command in "$@", and reports its start and its exit code. wrapper.py explains the protocol, and sets the
# variables that describe the command. The prefix sb_ keeps names apart from the container's own variables.
# This must work in dash, bash and BusyBox.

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

# Looks up $sb_user and $sb_group. As in Docker, a UID need not be in /etc/passwd, and then has the group 0.
sb_find_user() {
  sb_name= sb_uid=$sb_user sb_gid=0 sb_home=/
  while IFS=: read -r sb_1 sb_2 sb_3 sb_4 sb_5 sb_6 sb_7 || [ -n "$sb_1" ]; do
    case $sb_user in "$sb_1" | "$sb_3") sb_name=$sb_1 sb_uid=$sb_3 sb_gid=$sb_4 sb_home=$sb_6; break ;; esac
  done </etc/passwd
  case $sb_uid in *[!0-9]*) sb_give_up $sb_wrong_user "user: the image has no user $sb_user; give a name from /etc/passwd, or a UID" ;; esac
  [ -n "$sb_group" ] || return
  sb_gid=$sb_group
  while IFS=: read -r sb_1 sb_2 sb_3 sb_4 || [ -n "$sb_1" ]; do
    case $sb_group in "$sb_1") sb_gid=$sb_3; break ;; esac
  done </etc/group
  case $sb_gid in *[!0-9]*) sb_give_up $sb_wrong_user "user: the image has no group $sb_group; give a name from /etc/group, or a GID" ;; esac
}

sb_is_current_user() {
  [ "$sb_uid" = "$(id -u)" ] && { [ -z "$sb_group" ] || [ "$sb_gid" = "$(id -g)" ]; }
}

# Sets $sb_switch to the words that run a command as the user. Each program is tried first, because its failure could
# later not be told from an exit code of the command.
sb_find_switch() {
  [ "$(id -u)" = 0 ] || sb_give_up $sb_wrong_user "user: the container runs as UID $(id -u), and only root can switch to $sb_user; create the Sandbox with runAs: AlwaysRoot"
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
  sb_count=$#
  eval "set -- $sb_env_added"' "$@"'
  # dash drops the container's variables with names such as a.b. They are still in /proc, and `env` passes them on.
  set -f
  sb_separators=$IFS IFS='
'
  [ -z "$sb_env_can_start" ] || for sb_variable in $(tr '\000\n' '\n\001' </proc/$$/environ); do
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
    sb_find_user
    if ! sb_is_current_user; then
      sb_find_switch
      eval "set -- $sb_switch"' "$@"'
      export HOME="$sb_home" USER="${sb_name:-$sb_uid}" LOGNAME="${sb_name:-$sb_uid}"
      # Otherwise the user could not open /dev/stdout and the like, which belong to root.
      for sb_stream in 0 1 2; do [ -p /proc/self/fd/$sb_stream ] && chmod a+rw /proc/self/fd/$sb_stream; done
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
  exec "$@" 9>&-
}

# Succeeds if a process that the command left behind may still write to its output.
sb_output_is_shared() {
  [ -z "$sb_user" ] || return 0 # The open files of another user cannot be seen.
  for sb_file in /proc/[0-9]*/fd/[12]; do
    case $sb_file in /proc/$$/*) continue ;; esac
    [ $sb_file -ef /proc/$$/fd/1 ] || [ $sb_file -ef /proc/$$/fd/9 ] && return 0
  done
  return 1
}

set +euf
sb_path=$PATH PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH
exec 9>&2 2>/dev/null # The shell's own messages, such as "Killed", are not output of the command.
trap : HUP INT QUIT TERM USR1 USR2 # These reach the wrapper with Ctrl-C, `kill 0` or `pkill sh`.
ulimit -S -m $sb_mark

(
  exec 2>&9
  [ -n "$sb_stdin$sb_tty" ] || exec </dev/null
  sb_start "$@"
)
sb_code=$?

if [ -n "$sb_tty" ]; then
  sb_report "end $sb_code 0"
  exit
fi

sb_is_shared= sb_holder=0
sb_output_is_shared && sb_is_shared=yes
if [ -n "$sb_stdin" ] && [ -n "$sb_lossless$sb_is_shared" ] && command -v sleep >/dev/null; then
  sleep 86400 >/dev/null 9>&- &
  sb_holder=$!
fi
sb_report "end $sb_code $sb_holder"

# Wait for the client. Input that the command has not read would block the connection, so discard it.
[ -n "$sb_stdin" ] && cat >/dev/null || while read -r sb_line; do :; done
wait

# Discard what the remaining processes print from now on. Without a reader they would block or die of SIGPIPE.
if [ -n "$sb_is_shared" ] && { [ -z "$sb_stdin" ] || [ $sb_holder != 0 ]; }; then
  exec 3</proc/self/fd/1 4</proc/self/fd/9 >/dev/null 9>&-
  cat <&3 &
  cat <&4
  wait
fi
exit 0
