"""A mock repository for apt, and a script that downloads from it without root."""

import hashlib

# Usage: sh -c DOWNLOAD URL PACKAGE... It keeps apt's state in the current folder, and saves the packages there.
DOWNLOAD = """
set -e
mkdir -p etc/apt/apt.conf.d etc/apt/preferences.d var/lib/apt/lists/partial var/cache/apt
echo "deb [trusted=yes] $0 ./" > etc/apt/sources.list
cat > apt.conf <<END
Dir "$PWD";
Dir::State::status "/dev/null";
Acquire::Retries "0";
Acquire::http::Timeout "10";
Acquire::https::CAInfo "$CURL_CA_BUNDLE";
APT::Sandbox::User "root";
END
export APT_CONFIG="$PWD/apt.conf"
apt-get -qq update
apt-get -qq download "$@"
"""


def write_repository(folder, packages):
    """Write packages, given by name, and their index. They can have any content, because nobody installs them."""
    folder.mkdir(parents=True)
    index = ""
    for name, content in packages.items():
        file_name = f"{name}_1+b1~x_all.deb"  # apt escapes these characters in a request.
        (folder / file_name).write_bytes(content)
        index += (
            f"Package: {name}\nVersion: 1+b1~x\nArchitecture: all\nFilename: {file_name}\nSize: {len(content)}\n"
            f"SHA256: {hashlib.sha256(content).hexdigest()}\nDescription: mock\n\n"
        )
    (folder / "Packages").write_text(index)
