// Stand-in for kube-apiserver. It runs kubectl's commands on JSON objects in this host's etcd, under Kubernetes's keys.
// The server of each validating webhook is down.
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:https";
import { json } from "node:stream/consumers";

const pki = (name) => readFileSync(`/etc/kubernetes/pki/${name}`);
const pair = (stem) => ({ cert: pki(`${stem}.crt`), key: pki(`${stem}.key`) });
const client = { ca: pki("etcd/ca.crt"), ...pair("apiserver-etcd-client") };

async function callEtcd(method, path, body) {
  const response = await new Promise((resolve, reject) => {
    const call = request(`https://127.0.0.1:2379${path}`, { method, ...client }, resolve);
    call.on("error", reject).end(JSON.stringify(body));
  });
  const reply = await json(response);
  if (response.statusCode !== 200) throw new Error(reply.message ?? reply.reason);
  return reply;
}

const etcd = (method, body) => callEtcd("POST", `/v3/kv/${method}`, body);

// etcd's JSON gateway cannot log in with a certificate, as a real API server does. This linearizable read needs no login.
const readiness = () => callEtcd("GET", "/health?exclude=NOSPACE").then(() => "ok");

function keyOf(kind, namespace, name) {
  const resource = kind.toLowerCase().replace(/s?$/, "s");
  return resource === "nodes" ? `/registry/minions/${name}` : `/registry/${resource}/${namespace}/${name}`;
}

async function list(resource) {
  const range = { key: btoa(`/registry/${resource}/`), range_end: btoa(`/registry/${resource}0`) };
  return ((await etcd("range", range)).kvs ?? []).map((kv) => JSON.parse(atob(kv.value)));
}

async function read(key) {
  const [kv] = (await etcd("range", { key: btoa(key) })).kvs ?? [];
  return { object: kv && JSON.parse(atob(kv.value)), revision: kv?.mod_revision ?? 0 };
}

// Replaces an object by the result of `change`, unless another write comes between.
async function update(key, change) {
  const { object, revision } = await read(key);
  const compare = [{ key: btoa(key), target: "MOD", mod_revision: revision }];
  const success = [{ request_put: { key: btoa(key), value: btoa(JSON.stringify(change(object))) } }];
  if (!(await etcd("txn", { compare, success })).succeeded) await update(key, change);
}

// A JSON merge patch (RFC 7386).
function merged(target, patch) {
  if (typeof patch !== "object" || Array.isArray(patch)) return patch;
  const result = { ...target };
  for (const [name, value] of Object.entries(patch)) {
    result[name] = value === null ? undefined : merged(result[name], value);
  }
  return result;
}

async function admit(key) {
  for (const hook of (await list("validatingwebhookconfigurations")).flatMap((it) => it.webhooks)) {
    if (hook.rules.some((rule) => rule.resources.includes(key.split("/")[2]))) {
      throw new Error(`Internal error occurred: failed calling webhook "${hook.name}": connection refused`);
    }
  }
}

async function selectedPods(flags) {
  const node = flags["field-selector"]?.split("=")[1];
  const [label, value] = flags.selector?.split("=") ?? [];
  return (await list("pods"))
    .filter((pod) => flags["all-namespaces"] || pod.metadata.namespace === flags.namespace)
    .filter((pod) => (node ? pod.spec.nodeName === node : pod.metadata.labels?.[label] === value))
    .map((pod) => pod.metadata);
}

async function run({ words: [verb, ...objects], flags, file }) {
  const [kind, ...given] = file ? [file.kind, file.metadata.name] : objects.flatMap((it) => it.split("/"));
  if (given.length === 0 && kind !== "pods") throw new Error(`the stand-in cannot list ${kind}`);
  const named = given.map((name) => ({ name, namespace: file?.metadata.namespace ?? flags.namespace }));
  const selected = given.length > 0 ? named : await selectedPods(flags);
  let output = "";
  for (const { namespace, name } of selected) {
    const key = keyOf(kind, namespace, name);
    if (verb === "get") {
      output += given.length > 0 ? (JSON.stringify((await read(key)).object) ?? "") : `${namespace} ${name}\n`;
      continue;
    }
    await admit(key);
    if (verb === "delete") {
      await etcd("deleterange", { key: btoa(key) });
    } else if (verb === "apply") {
      await update(key, (object) => merged(object ?? { apiVersion: "v1", metadata: { uid: randomUUID() } }, file));
    } else if (verb === "patch") {
      await update(key, (object) => {
        if (!object) throw new Error(`${kind} "${name}" not found`);
        return merged(object, JSON.parse(flags.patch));
      });
    } else if (verb !== "create" || !flags["dry-run"]) {
      throw new Error(`the stand-in cannot ${verb} ${kind}`);
    }
  }
  return output;
}

const server = createServer(pair("apiserver"), async (call, response) => {
  try {
    response.end(call.url === "/" ? await run(await json(call)) : await readiness());
  } catch (error) {
    response.writeHead(500).end(`Error from server: ${error.message}\n`);
  }
});
server.listen(6443, "0.0.0.0");
