// Prints src/api.ts: the types of the schemas that the client uses. It reads a node's /openapi.json from stdin.
import { json } from "node:stream/consumers";

/**
 * @typedef {{ $ref?: string, type?: string | string[], enum?: string[], oneOf?: Schema[], allOf?: Schema[],
 *   items?: Schema, properties?: Record<string, Schema>, required?: string[], description?: string }} Schema
 */
const { components } = /** @type {{ components: { schemas: Record<string, Schema> } }} */ (await json(process.stdin));

/** Grows by each schema that these refer to. */
const wanted = new Set([
  ...["Answered", "Applied", "FeedPage", "Item", "NewClient", "Problem", "Transaction", "Words"],
  ...["Entries", "LogPage", "Outcomes", "Page", "Previewed", "ReceiptKey", "Settled", "Unsettled"],
]);

/** @type {(schema: Schema, indent: string) => string} */
function comment({ description }, indent) {
  const lines = description?.replaceAll("\n", " ").match(/\S.{0,108}(?= |$)/g);
  return lines ? `${indent}/** ${lines.join(`\n${indent} * `)} */\n` : "";
}

/** @type {(schema: Schema) => string} */
function typeOf(schema) {
  if (schema.$ref) {
    const name = schema.$ref.replace(/.*\//, "");
    wanted.add(name);
    return name;
  }
  if (schema.enum) return schema.enum.map((word) => JSON.stringify(word)).join(" | ");
  if (schema.oneOf) return [...new Set(schema.oneOf.map(typeOf))].join(" | ");
  if (schema.allOf) return schema.allOf.map(typeOf).join(" & ");
  if (Array.isArray(schema.type)) return schema.type.map((type) => typeOf({ ...schema, type })).join(" | ");
  if (schema.type === "array") return `Array<${typeOf(schema.items ?? {})}>`;
  if (schema.type !== "object") return schema.type === "integer" ? "number" : (schema.type ?? "unknown");
  const fields = Object.entries(schema.properties ?? {}).map(
    ([name, field]) =>
      `${comment(field, "  ")}  ${name}${schema.required?.includes(name) ? "" : "?"}: ${typeOf(field)};`,
  );
  return ["{", ...fields, "}"].join("\n");
}

console.log("// Generated from /openapi.json: REWRITE=1 make test-e2e ARGS='-k types_are_current'");
for (const name of wanted) {
  const declaration = `export type ${name} = ${typeOf(components.schemas[name])};`;
  const fitted = declaration.replace(/^(export type \w+ =) (?=".{95})/, "$1\n  ");
  console.log(`\n${comment(components.schemas[name], "")}${fitted}`);
}
