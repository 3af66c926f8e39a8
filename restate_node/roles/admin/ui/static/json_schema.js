// Makes an example for a JSON schema, and checks a value against it.
//
// Covers the keywords that SDKs generate from types. A keyword that is unknown here passes.

const DEPTH_MAX = 32;
const EXAMPLE_DEPTH_MAX = 4;

function resolved(schema, root) {
  if (!schema?.$ref?.startsWith("#")) return schema ?? {};
  return (
    schema.$ref
      .split("/")
      .slice(1)
      .reduce((part, name) => part?.[name], root) ?? {}
  );
}

export function example(given, root = given, depth = 0) {
  const schema = resolved(given, root);
  const below = (part) => (depth < EXAMPLE_DEPTH_MAX ? example(part, root, depth + 1) : null);
  const named = [schema.default, schema.const, schema.examples?.[0], schema.enum?.[0]].find(
    (value) => value !== undefined,
  );
  if (named !== undefined) return named;
  const choices = schema.anyOf ?? schema.oneOf ?? schema.allOf;
  if (choices) return below(choices[0]);
  if (schema.properties)
    return Object.fromEntries(
      Object.entries(schema.properties).map(([name, part]) => [name, below(part)]),
    );
  const least = schema.minimum ?? 0;
  const plain = {
    string: "",
    integer: least,
    number: least,
    boolean: false,
    array: [],
    object: {},
  };
  return plain[[schema.type].flat()[0]] ?? null;
}

const typeOf = (value) => (value === null ? "null" : Array.isArray(value) ? "array" : typeof value);
const hasType = (value, type) =>
  type === "integer" ? Number.isInteger(value) : typeOf(value) === type;

const BOUNDS = [
  ["number", "minimum", (value, bound) => value >= bound, "be at least"],
  ["number", "maximum", (value, bound) => value <= bound, "be at most"],
  ["number", "exclusiveMinimum", (value, bound) => value > bound, "be more than"],
  ["number", "exclusiveMaximum", (value, bound) => value < bound, "be less than"],
  [
    "string",
    "minLength",
    (value, bound) => [...value].length >= bound,
    "have a length of at least",
  ],
  ["string", "maxLength", (value, bound) => [...value].length <= bound, "have a length of at most"],
  ["array", "minItems", (value, bound) => value.length >= bound, "have a length of at least"],
  ["array", "maxItems", (value, bound) => value.length <= bound, "have a length of at most"],
];

/** One sentence for each place where the value does not match. */
export function violations(value, given, root = given, path = "input", depth = 0) {
  const schema = resolved(given, root);
  if (schema === false) return [`${path} is not allowed.`];
  if (depth > DEPTH_MAX) return [];
  const check = (item, part, step = "") => violations(item, part, root, path + step, depth + 1);
  const types = [schema.type ?? typeOf(value)].flat();
  if (!types.some((type) => hasType(value, type)))
    return [`${path} must be of type ${types.join(" or ")}.`];
  const allowed = (schema.const === undefined ? schema.enum : [schema.const])?.map((one) =>
    JSON.stringify(one),
  );
  if (allowed?.includes(JSON.stringify(value)) === false)
    return [`${path} must be ${allowed.join(" or ")}.`];
  const choices = (schema.anyOf ?? schema.oneOf)?.map((part) => check(value, part));
  if (choices?.every((found) => found.length)) return choices[0] ?? [];

  const found = (schema.allOf ?? []).map((part) => check(value, part));
  for (const [type, keyword, holds, words] of BOUNDS) {
    const bound = schema[keyword];
    if (hasType(value, type) && bound !== undefined && !holds(value, bound))
      found.push(`${path} must ${words} ${bound}.`);
  }
  if (hasType(value, "array"))
    found.push(
      value.map((item, at) => check(item, schema.prefixItems?.[at] ?? schema.items, `[${at}]`)),
    );
  if (hasType(value, "object")) {
    const others = schema.patternProperties ? true : schema.additionalProperties;
    const missing = (schema.required ?? []).filter((name) => !Object.hasOwn(value, name));
    found.push(missing.map((name) => `${path}.${name} is missing.`));
    found.push(
      Object.entries(value).map(([name, item]) =>
        check(item, schema.properties?.[name] ?? others, `.${name}`),
      ),
    );
  }
  return found.flat(2);
}
