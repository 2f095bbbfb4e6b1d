#!/usr/bin/env bash
# get-dex.sh DIR: builds the identity provider Dex into DIR/dex-COMMIT, and prints that folder. It needs Go, unless Dex is already there.
set -euo pipefail
# Dex's release tags are not valid versions of its Go module, so both modules are pinned to one commit.
revision=20261021142137-75eb19238e10
mkdir -p "${1:?usage: get-dex.sh DIR}"
out=$(cd "$1" && pwd)/dex-${revision#*-}
[ ! -x "$out/dex" ] || { echo "$out" && exit 0; }
command -v go > /dev/null || { echo "get-dex.sh: Dex is built from source: install Go 1.27" >&2 && exit 1; }

scratch=$(mktemp -d "$out.XXXXXX")
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
{
  go mod init dex
  go get "github.com/dexidp/dex/cmd/dex@v0.0.0-$revision" "github.com/dexidp/dex/api/v2@v2.4.1-0.$revision"
  # A few logins need no optimization, and the build is faster without it.
  CGO_ENABLED=0 go build -gcflags=all='-N -l' github.com/dexidp/dex/cmd/dex
} >&2
mkdir -p "$out"
mv dex "$out/"
echo "$out"
