"""The shell scripts behind the file calls.

A script gets a path as $1 and then its options, so that no path is ever read as code. It fails with the system's own
error message, from which the client chooses the class of the error.
"""

from typing import Final

from sandberth.client.commands.wrapper import PROTECTED_MARK_KIB
from sandberth.client.shellfiles import load_script

# Every script starts with this. It sets $path, and defines these functions, which exit if they fail:
#
#   need PROGRAM...   checks that the image has the programs. $instead adds advice to the message.
#   exists            checks that $path exists. If not, `ls` shows whether a parent is forbidden or is a file.
#   is_file           rejects a folder, and also a pipe or a device such as a terminal, which could block for ever.
#   make_folder PATH  creates a folder and its parents.
#   enter PATH        changes to a folder.
_COMMON = """export LC_ALL=C
fail() { echo "$1" >&2; exit 1; }
need() { for program; do command -v $program >/dev/null || fail "the image has no $program$instead"; done; }
exists() { [ -e "$path" ] || { ls -dL "$path" 2>&1 | grep -e denied -e 'Not a d' >&2 && exit 1; fail "$missing"; }; }
is_file() {
  [ -d "$path" ] && fail "Is a directory"
  case $path in /dev/null | /dev/zero | /dev/full | /dev/random | /dev/urandom) return;; esac
  [ -f "$path" ] || [ ! -e "$path" ] || fail "it is a pipe, socket or device, and not a file"
}
make_folder() {
  parent=$1
  while [ ! -e "$parent" ] && [ "$parent" != "${parent%/*}" ]; do parent=${parent%/*}; done
  [ -d "$parent/" ] || fail "$parent: Not a directory"
  [ -d "$1/" ] || mkdir -p "$1/" || exit
}
enter() { [ -x "$1" ] || fail "Permission denied"; cd "$1" || exit; }
case $1 in "~/"*) path=$HOME/${1#??};; *) path=$1;; esac
instead= missing="No such file or directory"
"""
# The start of the scripts that need tar.
_TAR = _COMMON + 'instead="; install it there, or use files.read and files.write of the Python client"; need tar; '
READ: Final = _COMMON + 'need cat; exists; is_file; exec cat "$path"'
# Prints each entry's mode, size, modification time and name, and a slash to end the name.
LIST: Final = f"""{_COMMON}need find stat; exists; [ -d "$path" ] || fail "it is not a folder: Not a directory"
enter "$path"; exec find . -mindepth 1 -maxdepth 1 -exec stat -c '%f %s %Y %n/' {{}} +"""
WRITE: Final = f"{_COMMON}protected_mark={PROTECTED_MARK_KIB}\n{load_script('files/write.sh')}"
# Prints an archive of a folder as ".", or of a single file. A symlink is followed only if it is $path itself.
DOWNLOAD: Final = f"""{_TAR}exists; if [ -d "$path" ]; then enter "$path"; exec tar -cf - .
else enter "${{path%/*}}/"; exec tar -chf - "./${{path##*/}}"; fi"""
# When this script is ready for input, it prints "d" if the destination is a folder, and "." otherwise. The option
# --keep-directory-symlink stops GNU tar from replacing a symlink such as /bin with a folder.
UPLOAD_FOLDER: Final = f"""{_TAR}links=--keep-directory-symlink; tar $links --version >/dev/null 2>&1 || links=
case $path in */|*/.) make_folder "$path";; esac
if [ -d "$path" ]; then enter "$path"; printf d
elif [ -e "$path" ]; then fail "a folder cannot replace a file: Not a directory"
else make_folder "${{path%/*}}"; enter "${{path%/*}}/"; printf .
fi; exec tar $links -xpof -"""
DESTINATION_IS_FOLDER: Final = b"d"
