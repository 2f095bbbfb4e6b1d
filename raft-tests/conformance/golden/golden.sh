#!/usr/bin/env bash
# golden.sh DIR HOST:PORT: what the empty one-member server there answers to golden.py, into DIR/answers.txt.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
protos=$here/../../../crates/store/etcd-api/proto
python=$(bash "$here/../get-python.sh" "$1")
mkdir -p "$1/protos"
"$python" -m grpc_tools.protoc -I "$protos" --python_out="$1/protos" --grpc_python_out="$1/protos" "$protos"/*.proto
PYTHONPATH=$1/protos timeout 300 "$python" "$here/golden.py" "$2" "$1/answers.txt"
