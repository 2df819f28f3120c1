// The server's OpenAPI schemas, which say how the entries of a list are identified.

/** A position in the schema of a kind. Where the schema says nothing, a list has no keys. */
export class SchemaCursor {
  static UNKNOWN = new SchemaCursor({}, undefined);

  #schemas;
  #node;

  /**
   * @param {Record<string, any>} schemas all of an API group's, by name
   * @param {any} node
   */
  constructor(schemas, node) {
    const reference = node?.$ref ?? node?.allOf?.[0]?.$ref;
    this.#schemas = schemas;
    this.#node = reference ? schemas[reference.split("/").at(-1)] : node;
  }

  /**
   * @param {{group: string, kind: string}} type
   * @param {{components: {schemas: Record<string, any>}}} document of its group and version
   */
  static of({ group, kind }, { components }) {
    const isOfKind = (/** @type {any} */ schema) =>
      schema["x-kubernetes-group-version-kind"]?.some(
        (/** @type {any} */ named) => named.group === group && named.kind === kind,
      );
    return new SchemaCursor(components.schemas, Object.values(components.schemas).find(isOfKind));
  }

  /** @param {string} name */
  field(name) {
    const { properties, additionalProperties } = this.#node ?? {};
    return new SchemaCursor(this.#schemas, properties?.[name] ?? additionalProperties);
  }

  /** Moves to an entry of this list. */
  entry() {
    return new SchemaCursor(this.#schemas, this.#node?.items);
  }

  /**
   * Returns what identifies an entry of this list, such as `name=web`; null if it has no keys.
   * @param {any} entry
   */
  keyOf(entry) {
    if (this.#node?.["x-kubernetes-list-type"] === "set") return JSON.stringify(entry);
    /** @type {string[] | undefined} */
    const names = this.#node?.["x-kubernetes-list-map-keys"];
    const value = (/** @type {string} */ name) =>
      entry?.[name] ?? this.entry().#node?.properties?.[name]?.default;
    return names?.map((name) => `${name}=${value(name)}`).join(",") ?? null;
  }
}
