// Starts a secured cluster of real processes from the binaries in METASTORE_BIN. Stopping it fails, and keeps its
// directory, if one of its processes was denied a request or a reconciler failed.

import { execFile } from "node:child_process";
import { chmod, mkdir, mkdtemp, rm } from "node:fs/promises";
import http from "node:http";
import https from "node:https";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

const ROOT = join(import.meta.dirname, "../../../../..");

async function run(program, ...args) {
  return (await promisify(execFile)(program, args)).stdout.trim();
}

export async function startCluster(moreSettings = []) {
  const directory = await mkdtemp(join(tmpdir(), "metastore-console-"));
  // Sandboxed jobs run as another user.
  await chmod(directory, 0o755);
  const script = (...args) => run(join(ROOT, "deploy/local-cluster.sh"), ...args, "--dir", join(directory, "cluster"));
  const settings = ["node.slots=4", "job.output.max-bytes=128MiB", ...moreSettings].flatMap((setting) => ["--set", setting]);
  const started = await script("start", "--secure", "--replicas", "3", "--dispatchers", "1", "--jobmasters", "2", ...settings);
  const printed = (name) => started.match(new RegExp(`^${name}=(.*)$`, "m"))[1];
  const metactl = (...args) => run(join(process.env.METASTORE_BIN, "metactl"), "--context", printed("context"), ...args);
  return {
    directory,
    url: printed("dispatchers"),
    ca: printed("ca"),
    context: printed("context"),
    endpoints: printed("endpoints").split(","),
    metactl,
    token: (name, role) => metactl("--command-timeout", "30s", "token", "create", name, "--role", role),
    kill: (name) => script("kill", name),
    start: (name) => script("start", name),
    async stop() {
      await script("stop");
      await run("python3", join(ROOT, "system-tests/systest/harness/own_faults.py"), join(directory, "cluster"));
      // Packages are read-only.
      await run("chmod", "-R", "u+w", directory);
      await rm(directory, { recursive: true });
    },
  };
}

/** Compiles the test job, and returns the content of its JAR. */
export async function buildJar(directory) {
  const [classes, jar] = [join(directory, "classes"), join(directory, "chatty.jar")];
  await mkdir(classes);
  await run("javac", "-d", classes, join(import.meta.dirname, "Chatty.java"));
  await run("jar", "--create", "--file", jar, "--main-class", "Chatty", "-C", classes, ".");
  return readFileSync(jar);
}

/** Starts a reverse proxy that serves the dispatcher below a prefix, and nothing elsewhere. */
export async function startProxy(cluster, prefix) {
  const ca = readFileSync(cluster.ca);
  const server = http.createServer((request, response) => {
    if (!request.url.startsWith(`${prefix}/`)) return response.writeHead(404).end();
    const headers = { ...request.headers, host: new URL(cluster.url).host, "x-forwarded-prefix": prefix };
    const options = { method: request.method, headers, ca };
    const forwarded = https.request(cluster.url + request.url.slice(prefix.length), options, (upstream) => {
      upstream.pipe(response.writeHead(upstream.statusCode, upstream.headers));
    });
    request.pipe(forwarded.on("error", () => response.destroy()));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${server.address().port}${prefix}`, stop: () => server.close().closeAllConnections() };
}
