// Every resource type that the user may list, by API group.

import { may } from "../cluster/access.js";
import { discover, shortName } from "../cluster/discovery.js";
import { h } from "../dom.js";
import { listLink } from "../router.js";
import { pluralTitle } from "../shell/navigation.js";
import { card } from "../widgets.js";

/** @param {{namespace: string}} options */
export async function kindsPage({ namespace }) {
  const all = (await discover()).filter(({ verbs }) => verbs.includes("watch"));
  // Of several versions, the first is the preferred one.
  const types = all
    .filter((type) => all.find(({ id }) => id === type.id) === type)
    .filter((type) => may("list", type.id, type.namespaced ? namespace : ""));
  const groups = [...new Set(types.map(({ group }) => group))].map((group) => {
    const members = types.filter((type) => type.group === group);
    const items = members
      .sort((a, b) => a.plural.localeCompare(b.plural))
      .map((type) =>
        h(
          "li",
          null,
          h("a", { href: listLink(shortName(type), { namespace }) }, pluralTitle(type)),
        ),
      );
    return card(group || "core", h("ul", null, items));
  });
  return h(
    "div",
    { class: "stack" },
    h("h1", null, "All kinds"),
    h("div", { class: "kinds" }, groups),
  );
}
