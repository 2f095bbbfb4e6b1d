// Starts a real OpenID Connect provider. It has its own development pages, which accept any password.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import http from "node:http";

import Provider from "oidc-provider";

export const CLIENT_SECRET = "a secret of the client";

/** `groups` has the groups of each account. The provider serves them, and the email address, only as userinfo. */
export async function startProvider(dispatcher, groups) {
  const server = http.createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${server.address().port}`;
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const provider = new Provider(url, {
    clients: [{
      client_id: "metastore",
      client_secret: CLIENT_SECRET,
      // A native client may return to any port of a loopback address.
      application_type: "native",
      redirect_uris: [`${dispatcher}/ui/login/callback`, "http://127.0.0.1/callback"],
      grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
    }],
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    cookies: { keys: ["for tests"] },
    claims: { email: ["email", "email_verified"], profile: ["groups"] },
    features: { deviceFlow: { enabled: true } },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: groups[sub] }),
    }),
  });
  // The provider rejects https with a loopback address for native clients.
  const { invalidate } = provider.Client.Schema.prototype;
  provider.Client.Schema.prototype.invalidate = function (message, code) {
    if (!message.startsWith("redirect_uris")) invalidate.call(this, message, code);
  };
  server.on("request", provider.callback());
  return { url, privateKey, stop: () => server.close().closeAllConnections() };
}

/** Signs in on the provider's pages, which `page` shows or is about to show. */
export async function signIn(page, account) {
  await page.locator("[name=login]").fill(account);
  await page.locator("[name=password]").fill("any");
  await page.getByRole("button", { name: "Sign-in" }).click();
  await page.getByRole("button", { name: "Continue" }).click();
}
