// API: the node's OpenAPI description, with a curl line for each operation.

import { json, request } from "./http.js";
import { live } from "./live.js";
import { masthead, note, prose, table } from "./parts.js";

export const title = "API";

/** The examples of one address write before they read, and delete last. */
const METHODS = ["put", "get", "post", "delete"];
/** An operation id must be recent, and its client must belong to the user. So the examples get a new id. */
const OPERATION_ID = /(?<=")[0-9a-f]{32}(\.\d+){3}(?=")/g;
/** With TLS, curl logs in by the same variables as the `quorate` command. */
const LOGIN = '--cacert "$QUORATE_AUTHORITY" -u "$QUORATE_USER:$QUORATE_PASSWORD"';
const ORDER = "Run the `curl` lines from the top down: the first one creates the bucket `orders`, whose feed later " +
  "lines read. The lines change real data. Those under Faults need a test cluster, such as that of `quorate demo`.";

let description = null;

export async function refresh() {
  if (description) return;
  const text = await (await request("/openapi.json")).text();
  const { client } = await json("/v1/clients", { method: "POST" });
  description = JSON.parse(text.replace(OPERATION_ID, `${client}.0.1.${live.cluster.at_ms}`));
}

export function view() {
  if (!description) return masthead("HTTP API", "Asking the node.");
  const operations = Object.entries(description.paths).flatMap(([address, methods]) =>
    Object.entries(methods)
      .toSorted(([one], [other]) => METHODS.indexOf(one) - METHODS.indexOf(other))
      .map(([method, it]) => ({ address, method: method.toUpperCase(), parameters: [], ...it })));
  const byTag = Object.groupBy(operations, ({ tags }) => tags[0]);
  const groups = { Buckets: [], Keys: [], Cluster: [], Node: [], Faults: [], ...byTag };
  const section = (name, entries) => html("section", {}, html("h2", {}, name), entries);
  return [
    masthead("HTTP API", description.info.description, html("a", { href: "/openapi.json" }, "openapi.json")),
    note(ORDER),
    Object.entries(groups).map(([tag, group]) => section(tag, group.map(operationEntry))),
    section("Types", Object.entries(description.components.schemas).map(typeEntry)),
  ];
}

const code = (text) => html("code", {}, text);
const small = (...content) => html("small", {}, content);
const nameOf = (schema) => schema.$ref.split("/").at(-1);

function operationEntry(operation) {
  const { method, address, summary, parameters, requestBody, responses } = operation;
  const forms = ({ content = {} }) =>
    Object.entries(content).map(([type, { schema }]) => small(type, schema && `: ${typeName(schema)}`));
  const headers = (response) =>
    Object.entries(response.headers ?? {}).map(([name, it]) => small(code(name), " ", prose(it.description)));
  const inputs = parameters.map((it) =>
    [code(it.name), small(`${it.in}: ${typeName(it.schema)}`, it.required && ", required"), prose(it.description)]);
  if (requestBody) inputs.push(["body", forms(requestBody), prose(requestBody.description)]);
  const answer = ([status, it]) => [status, forms(it), [prose(it.description), headers(it)]];
  return html("div", { class: "card operation" },
    html("details", {},
      html("summary", {}, html("b", { class: method }, method), code(address), html("span", {}, summary)),
      operation.description && note(operation.description),
      inputs.length > 0 && table(["Parameter", "Form", "Meaning"], inputs),
      table(["Status", "Form", "Meaning"], Object.entries(responses).map(answer)),
    ),
    html("pre", { class: "value curl" }, curl(operation)),
  );
}

function typeEntry([name, schema]) {
  const field = ([key, it]) => [code(key), typeName(it), prose(it.description)];
  const fields = Object.entries(schema.properties ?? {}).map(field);
  return html("details", { class: "card" },
    html("summary", {}, code(name), html("span", {}, prose(schema.description))),
    fields.length > 0 ? table(["Field", "Type", "Meaning"], fields) : note(typeName(schema)),
  );
}

function typeName(schema) {
  if (schema.$ref) return nameOf(schema);
  if (schema.items) return `list of ${typeName(schema.items)}`;
  if (schema.additionalProperties) return `map to ${typeName(schema.additionalProperties)}`;
  return (schema.enum ?? schema.oneOf?.map(typeName) ?? [schema.type].flat()).join(" or ");
}

function example(schema) {
  if (schema.$ref) return example(description.components.schemas[nameOf(schema)]);
  if ("example" in schema) return schema.example;
  if (schema.oneOf) return example(schema.oneOf.find(({ type }) => type !== "null"));
  if (schema.items) return [example(schema.items)];
  if (!schema.properties) return { boolean: true, integer: 0 }[schema.type] ?? "hello";
  return Object.fromEntries(Object.entries(schema.properties).map(([name, field]) => [name, example(field)]));
}

const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;

/** A text that is optional, such as a cursor, cannot be made up, and is left out. */
function curlBody({ content, required }) {
  const form = content["application/json"];
  if (form) return `--json ${quoted(JSON.stringify(form.example ?? example(form.schema)))}`;
  return required && "-H 'Content-Type: text/plain' -d hello";
}

function curl({ method, address, parameters, requestBody, responses }) {
  const value = (parameter) => parameter.example ?? example(parameter.schema);
  const filled = address.replace(/{(\w+)}/g, (_, name) => value(parameters.find((it) => it.name === name)));
  const isShown = (it) => it.in === "query" && (it.required || "example" in it);
  const query = parameters.filter(isShown).map((it) => `${it.name}=${value(it)}`);
  const headers = parameters.filter((it) => it.in === "header" && it.required);
  return [
    responses[200]?.content?.["text/event-stream"] ? "curl -N" : "curl -i",
    location.protocol === "https:" && LOGIN,
    method !== "GET" && `-X ${method}`,
    quoted(location.origin + filled + (query.length > 0 ? `?${query.join("&")}` : "")),
    ...headers.map((it) => `-H ${quoted(`${it.name}: ${value(it)}`)}`),
    requestBody && curlBody(requestBody),
  ].filter(Boolean).join(" ");
}
