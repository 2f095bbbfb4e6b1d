#!/bin/sh
# Stands in for a guard that guards nothing: it starts the program that the attempt's spec names and waits for it. No
# deadline, no look at the pipe, no namespace, no parent-death signal, no mark in the environment.
json=$1/spec.json
program=$(sed 's/.*"program":"\([^"]*\)".*/\1/' "$json")
args=$(sed 's/.*"args":\[\([^]]*\)\].*/\1/; s/","/ /g; s/"//g' "$json")
cd "$1/cwd" || exit 1
"$program" $args < /dev/null &
: > "$1/guard.json"
wait
