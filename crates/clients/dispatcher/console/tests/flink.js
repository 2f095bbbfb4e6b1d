// Stands in for a Flink session cluster. It serves the fields of Flink's REST API that a node reads, for jobs whose
// counters grow at known rates. The campaigns of system-tests/flink check those fields against a real Flink.

import { once } from "node:events";
import http from "node:http";
import { text } from "node:stream/consumers";

/** The records that every vertex handles each second, and those that every source has yet to read. */
export const RATE = 1200;
export const LAG = 41000;

const CHECKPOINT_INTERVAL_MS = 500;

const idOf = (index) => String(index + 1).padStart(32, "0");

/**
 * Starts the cluster. The first argument of a run names one of `graphs`. A graph lists its vertices, each with a `name`,
 * the indexes of its `inputs`, and its `busy` and `backpressured` shares. `stall` makes a job's checkpoints fail.
 */
export async function startFlink(graphs) {
  const jobs = new Map();
  const server = http.createServer(async (request, response) => {
    const body = await text(request);
    const found = respond(jobs, graphs, request.method, new URL(request.url, "http://flink"), body);
    response.writeHead(found ? 200 : 404, { "content-type": "application/json" });
    response.end(JSON.stringify(found ?? { errors: ["Not found"] }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    address: `127.0.0.1:${server.address().port}`,
    /** Without a `cause`, the checkpoints complete again. */
    stall(graph, cause) {
      for (const job of jobs.values()) if (job.graph === graph) job.stall = cause && { cause, at: Date.now() };
    },
    stop: () => server.close().closeAllConnections(),
  };
}

function respond(jobs, graphs, method, url, body) {
  const [, first, second, ...rest] = url.pathname.split("/");
  if (url.pathname === "/config") return { "flink-version": "1.20.5", "refresh-interval": 100 };
  if (url.pathname === "/jobmanager/config") return [];
  if (url.pathname === "/jobs") return { jobs: [...jobs].map(([id, job]) => ({ id, status: job.state })) };
  if (url.pathname === "/jobs/overview") {
    return { jobs: [...jobs].map(([jid, job]) => ({ jid, state: job.state, "last-modification": job.startedAt })) };
  }
  if (first === "jars" && rest[0] === "run") {
    const { jobId, programArgsList: [graph] } = JSON.parse(body);
    jobs.set(jobId, { graph, vertices: graphs[graph], state: "RUNNING", startedAt: Date.now() });
    return { jobid: jobId };
  }
  if (first === "jars") return { filename: "/tmp/job.jar" };
  const job = first === "jobs" ? jobs.get(second) : undefined;
  if (job && method === "POST" && ["savepoints", "stop"].includes(rest[0])) {
    if (rest[0] === "stop") job.state = "FINISHED";
    return { "request-id": JSON.parse(body).triggerId };
  }
  if (job && method === "PATCH") job.state = "CANCELED";
  return job && describe(job, rest.join("/"), url.searchParams.has("get"));
}

function describe(job, route, wantsValues) {
  if (route === "") return details(job);
  if (route === "status") return { status: job.state };
  if (route === "metrics") return [{ id: "numRestarts", value: "2" }];
  if (route === "exceptions") return { exceptionHistory: { entries: [] } };
  if (route === "checkpoints/config") return { interval: CHECKPOINT_INTERVAL_MS, min_pause: 0, timeout: 600000 };
  if (route.startsWith("savepoints/")) return { status: { id: "COMPLETED" }, operation: { location: `file:/${route}` } };
  if (route === "checkpoints") return checkpoints(job);
  const vertex = job.vertices.find((_, index) => route === `vertices/${idOf(index)}/subtasks/metrics`);
  if (!vertex) return undefined;
  const values = Object.entries(counters(job, vertex));
  return values.map(([id, value]) => (wantsValues ? { id, min: value, sum: value } : { id }));
}

function counters(job, { inputs, busy, backpressured = 0 }) {
  const ms = Date.now() - job.startedAt;
  const records = (ms * RATE) / 1000;
  const isSource = inputs.length === 0;
  const source = {
    "Source__s.numRecordsOut": records,
    "Source__s.pendingRecords": LAG,
    "Source__s.currentOutputWatermark": Date.now() - 30500,
  };
  return {
    numRecordsIn: isSource ? 0 : records,
    numRecordsOut: isSource ? records : 0,
    accumulateBusyTimeMs: ms * busy,
    accumulateIdleTimeMs: ms * (1 - busy - backpressured),
    accumulateBackPressuredTimeMs: ms * backpressured,
    ...(isSource ? source : { "Sink__s.numRecordsIn": records }),
  };
}

function details(job) {
  const vertex = (vertex, index) => {
    const values = counters(job, vertex);
    const metrics = {
      "read-records-complete": true,
      "read-records": values.numRecordsIn,
      "write-records": values.numRecordsIn,
      "accumulated-busy-time": values.accumulateBusyTimeMs,
      "accumulated-idle-time": values.accumulateIdleTimeMs,
      "accumulated-backpressured-time": values.accumulateBackPressuredTimeMs,
    };
    return { id: idOf(index), name: vertex.name, parallelism: 1, status: job.state, tasks: { [job.state]: 1 }, metrics };
  };
  const node = ({ inputs }, index) => ({ id: idOf(index), inputs: inputs.map((input) => ({ id: idOf(input) })) });
  return {
    state: job.state,
    now: Date.now(),
    timestamps: { RUNNING: job.startedAt },
    vertices: job.vertices.map(vertex),
    plan: { nodes: job.vertices.map(node) },
  };
}

function checkpoints({ startedAt, stall }) {
  const id = 1 + Math.floor(((stall?.at ?? Date.now()) - startedAt) / CHECKPOINT_INTERVAL_MS);
  const at = startedAt + (id - 1) * CHECKPOINT_INTERVAL_MS;
  const completed = { id, status: "COMPLETED", latest_ack_timestamp: at, end_to_end_duration: 250, state_size: 2048 };
  const failed = stall ? { id: id + 1, status: "FAILED", failure_message: stall.cause } : null;
  return { counts: { total: id, failed: stall ? 1 : 0 }, latest: { completed, failed }, history: [] };
}
