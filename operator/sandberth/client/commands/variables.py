"""Gets a program its variables unchanged, although a shell starts it. It does no I/O.

dash drops a variable whose name is like `discovery.type`, and every shell overwrites some others.
"""

import re

_SET_BY_SHELLS = ("IFS", "LINENO", "OLDPWD", "OPTIND", "PPID", "PS1", "PS2", "PS4", "PWD", "RANDOM", "SHLVL", "_")
_SET_FOR_ANOTHER_USER = ("HOME", "LOGNAME", "USER")  # By wrapper.sh.
# Shell code that puts `env` and those variables, as /proc still has them, in front of the command in "$@".
# The byte 255 stands for a newline, because UTF-8 never has it. The dot keeps a newline at the end of a value.
RESTORE_VARIABLES = f"""sb_run_tool() (PATH=/usr/bin:/bin:$PATH; LC_ALL=C "$@")
sb_env=$(sb_run_tool command -v env)
case $1 in *=* | -*) sb_env= ;; esac
if [ -n "$sb_env" ]; then
  set -f; IFS='
'
  for sb_variable in $(sb_run_tool tr '\\000\\n' '\\n\\377' </proc/$$/environ); do
    case ${{sb_variable%%=*}} in [!A-Za-z_-]* | [!-]*[!A-Za-z0-9_]* | {" | ".join(_SET_BY_SHELLS)})
      sb_variable=$(printf %s. "$sb_variable" | sb_run_tool tr '\\377' '\\n')
      set -- "${{sb_variable%.}}" "$@" ;;
    esac
  done 2>/dev/null
  unset IFS
  set -- "$sb_env" "$@"
fi
"""


def may_change_on_the_way(name: str) -> bool:
    """Return whether a command is sure to get this variable of its container only if `exec` passes it too."""
    is_shell_name = re.fullmatch("[A-Za-z_][A-Za-z0-9_]*", name) is not None
    return not is_shell_name or name in _SET_BY_SHELLS or name in _SET_FOR_ANOTHER_USER
