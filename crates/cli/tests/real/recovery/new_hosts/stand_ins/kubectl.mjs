// Stand-in for kubectl. It verifies the API server's certificate, and lets that server interpret the arguments.
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { parseArgs } from "node:util";

const options = { namespace: { type: "string" }, patch: { type: "string" } };
const { values: flags, positionals: words } = parseArgs({ options, strict: false });

if (words[0] === "version") {
  console.log("Client Version: v1.34.3");
} else {
  const server = flags.server ?? readFileSync(flags.kubeconfig, "utf8").match(/server: (.*)/)[1];
  const file = flags.filename && JSON.parse(readFileSync(flags.filename === "-" ? 0 : flags.filename));
  const ca = readFileSync("/etc/kubernetes/pki/ca.crt");
  const timeout = 1000 * parseInt(flags["request-timeout"] ?? "5s");
  const settings = { method: "POST", ca, agent: false, signal: AbortSignal.timeout(timeout) };
  const call = request(server + (flags.raw ?? "/"), settings, async (response) => {
    process.exitCode = response.statusCode === 200 ? 0 : 1;
    (process.exitCode ? process.stderr : process.stdout).write(await text(response));
  });
  call.on("error", (error) => {
    console.error(`Unable to connect to the server: ${error.message}`);
    process.exitCode = 1;
  });
  call.end(JSON.stringify({ words, flags, file }));
}
