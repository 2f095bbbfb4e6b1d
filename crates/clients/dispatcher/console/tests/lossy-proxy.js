// A reverse proxy that forwards every request with the admin's certificate, and can lose the responses to changes.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { dirname, join } from "node:path";
import { buffer } from "node:stream/consumers";

/**
 * Starts the proxy. Once the dispatcher has responded to a change, it calls `proxy.lose(route, response)`, which returns
 * true if it has dealt with the response. The page at `proxy.frozen` gets no refresh.
 */
export async function startLossyProxy(cluster) {
  const [cert, key] = ["tls.crt", "tls.key"].map((file) => readFileSync(join(dirname(cluster.context), file)));
  const agent = new https.Agent({ ca: readFileSync(cluster.ca), cert, key, keepAlive: true });

  async function relay(request, response) {
    const { method, url } = request;
    if (request.headers["x-console-poll"] && url === proxy.frozen) return response.writeHead(502).end();
    const forwarded = https.request(cluster.url + url, { method, agent, headers: { ...request.headers, host: new URL(cluster.url).host } });
    const [upstream] = await once(forwarded.end(await buffer(request)), "response");
    const body = await buffer(upstream);
    const isChange = method !== "GET" && !url.includes("dry-run");
    if (isChange && proxy.lose?.(`${method} ${url.split("?")[0]}`, response)) return;
    response.writeHead(upstream.statusCode, upstream.headers).end(body);
  }

  const server = http.createServer((request, response) => relay(request, response).catch(() => response.destroy()));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const proxy = {
    url: `http://127.0.0.1:${server.address().port}`,
    lose: undefined,
    frozen: undefined,
    stop() {
      server.close().closeAllConnections();
      agent.destroy();
    },
  };
  return proxy;
}
