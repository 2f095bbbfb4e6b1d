#!/usr/bin/env bash
# run.sh DIR: generates clients from the OpenAPI document of a secured cluster, and runs the same tour with each as a submitter.
#
# A tour uploads a JAR, submits it through two dispatchers under one triggerId, reads the run's status, downloads the JAR from
# its package, and cancels the job. DIR keeps the generators. METASTORE_BIN has the binaries.
set -euo pipefail

readonly generator_version=7.27.0 python_client_version=0.29.1
here=$(dirname "$(realpath "$0")")
root=$(realpath "$here/../..")
mkdir -p "$1"
cd "$1"

generator=$PWD/openapi-generator-cli-$generator_version.jar
[ -f "$generator" ] || mvn --quiet --batch-mode dependency:copy -DoutputDirectory=. \
  -Dartifact=org.openapitools:openapi-generator-cli:$generator_version
[ -x venv/bin/pip ] || python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check openapi-python-client==$python_client_version urllib3 python-dateutil blake3
PATH=$PWD/venv/bin:$METASTORE_BIN:$PATH

[ ! -d run ] || { chmod -R u+w run && rm -rf run; }
mkdir run
cd run
unset "${!METACTL_@}"
trap '"$root/deploy/local-cluster.sh" stop --dir cluster' EXIT
"$root/deploy/local-cluster.sh" start --secure --replicas 1 --dispatchers 2 --jobmasters 2 --dir cluster > cluster.txt
export METACTL_CONTEXT=$PWD/cluster/secure/users/admin/context.toml CA=$PWD/cluster/secure/ca.crt JAR=$root/examples/hello.jar
DISPATCHERS=$(sed -n 's/^dispatchers=//p' cluster.txt)
TOKEN=$(metactl token create alice --role submitter)
export DISPATCHERS TOKEN no_proxy=127.0.0.1 PYTHONDONTWRITEBYTECODE=1
curl -fsS --cacert "$CA" -H "Authorization: Bearer $TOKEN" -o openapi.json "${DISPATCHERS%%,*}/openapi.json"

# generate LANGUAGE [FLAG]...: the generator exits 0 after some errors, so its log is read too.
generate() {
  echo "== OpenAPI Generator: $1"
  java -jar "$generator" generate --input-spec openapi.json --generator-name "$1" --output "$1" "${@:2}" > "$1.log" 2>&1 ||
    { tail "$1.log" && return 1; }
  ! grep -w ERROR "$1.log"
}

echo "== openapi-python-client"
openapi-python-client generate --path openapi.json --meta none --output-path generated --fail-on-warning
PYTHONPATH=. python3 "$here/test_python_client.py"

generate python
PYTHONPATH=python python3 "$here/test_generator.py"

# Several enums have a value FAILED, and Go has one namespace for the constants of a package.
generate go --additional-properties enumClassPrefix=true --global-property apiTests=false
cp "$here/_go/tour_test.go" go/
(cd go && go mod tidy && go vet . && go test .)

# These two are only compiled. In Java, a node's field `java` would hide the package of that name.
generate java --global-property skipFormModel=false --name-mappings java=javaVersion
mvn --quiet --batch-mode --file java/pom.xml compile
generate typescript-fetch --global-property skipFormModel=false
npx --yes --package typescript@5 tsc --noEmit --target es2020 --module commonjs typescript-fetch/index.ts

# Each tour has submitted twice, and the first has also attached a JAR.
jobs=$(metactl job list | tail -n +2 | wc -l)
[ "$jobs" = 4 ] || { metactl job list && echo "expected 4 jobs" && exit 1; }
python3 "$here/../systest/harness/own_faults.py" cluster
echo "all generated clients passed"
