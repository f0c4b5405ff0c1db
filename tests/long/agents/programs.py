"""Installs the latest releases of Codex, Claude Code and OpenCode into the user's cache, and prints their versions."""

import subprocess

from sandberth.lab.cluster.places import cache_directory

PACKAGES = ("@openai/codex", "@anthropic-ai/claude-code", "opencode-ai")
FOLDER = cache_directory() / "agents"
PROGRAMS = FOLDER / "node_modules/.bin"

if __name__ == "__main__":
    latest = [f"{package}@latest" for package in PACKAGES]
    subprocess.run(["npm", "install", "--prefix", FOLDER, "--no-audit", "--no-fund", *latest], check=True)
    subprocess.run(["npm", "list", "--prefix", FOLDER], check=True)
