import assert from "node:assert/strict";
import { test } from "node:test";

import { parsePairs, splitArguments } from "../assets/arguments.js";

test("arguments are split as typed", () => {
  assert.deepEqual(splitArguments(` -x=1\t'' 'a b'\r\n'it'"'"'s' --k="v w" C:\\dir\u00a0"“q”" `), [
    "-x=1", "", "a b", "it's", "--k=v w", "C:\\dir", "“q”",
  ]);
  assert.deepEqual(splitArguments(" "), []);
});

test("an unclosed or typographic quote is an error", () => {
  assert.throws(() => splitArguments("it's here"), /' is not closed/);
  assert.throws(() => splitArguments("--name “a b”"), /typographic quote/);
});

test("pairs ignore blank lines and padding, and reject the rest", () => {
  assert.deepEqual(parsePairs("Labels", "\ufeffa = b=c \r\n\r\nd=\n"), { a: "b=c", d: "" });
  assert.deepEqual(Object.keys(parsePairs("Labels", "__proto__=x")), ["__proto__"]);
  assert.throws(() => parsePairs("Labels", "team: ads"), /expected KEY=VALUE/);
  assert.throws(() => parsePairs("Labels", "a=1\na=2"), /set twice/);
});
