// Shows a page of the manual that comes with the node. It reads the Markdown that these pages use.

import { to, toManual } from "../address.js";
import { NotFound, request } from "../api.js";
import { h } from "../dom.js";
import { empty, link, loading, pre, table } from "../widgets.js";

const BLOCK = /^ *```.*\n([^]*?)^ *```$|^(#+) (.+)|^((?:.+\n(?! *```))*.+)/gm;
const INLINE =
  /`([^`]+)`|\[((?:`[^`]+`|[^\]`])+)\]\(([^)]+)\)|\*\*(.+?)\*\*|\*(\w[^*]*)\*|<(http[^>]+)>/gs;
const ITEM = /^(?:-|\d+\.) /m;

const anchorOf = (title) =>
  title
    .toLowerCase()
    .replace(/[^\w -]/g, "")
    .replaceAll(" ", "-");

const plain = (text) => text.replace(INLINE, (_, ...parts) => parts.find(Boolean));

/** A link to a file of the repository becomes text with its path: the node lacks that file. */
function linked(target, content, page) {
  if (/^https?:/.test(target)) return link(target, content);
  // All pages but the index lie one folder deep, and links leave that folder by "..".
  const base = page === "README" ? "docs" : "docs/guide";
  const address = new URL(target, `file:///${base}/${page}.md`);
  const path = address.pathname.slice(1);
  const found = path.match(/^docs\/(?:(?!contributing\/)\w+\/)?([\w-]+)\.md$/);
  if (found) return link(toManual(found[1], address.hash.slice(1) || undefined), content);
  return h("span", content, " (", h("code", path), " in the repository)");
}

function inline(text, page) {
  const parts = [];
  let end = 0;
  for (const found of text.matchAll(INLINE)) {
    const [whole, code, label, target, strong, stressed, address] = found;
    parts.push(text.slice(end, found.index));
    if (code) parts.push(h("code", code));
    else if (label) parts.push(linked(target, inline(label, page), page));
    else if (address) parts.push(link(address, address));
    else parts.push(h(strong ? "strong" : "em", inline(strong ?? stressed, page)));
    end = found.index + whole.length;
  }
  return [...parts, text.slice(end)];
}

function cells(line) {
  const texts = line.split(/(?<!\\)\|/).slice(1, -1);
  return texts.map((text) => text.trim().replaceAll("\\|", "|"));
}

function block([, code, level, title, text], page) {
  if (code !== undefined) return pre(code);
  if (title) return h(`h${level.length}`, { id: `manual-${anchorOf(title)}` }, inline(title, page));
  if (/^(<|!\[)/.test(text)) return null; // Comments, and pictures, which the package lacks.
  if (text.startsWith("|")) {
    const [titles, , ...rows] = text.split("\n").map(cells);
    const columns = titles.map((name, at) => [plain(name), (row) => inline(row[at] ?? "", page)]);
    return h(".card", table(rows, columns));
  }
  return withList(text, page);
}

/** A text, and the list after it. The indented items in an item are a list of their own. */
function withList(text, page, isItem = false) {
  const [lead, ...items] = text.split(ITEM);
  const first = text.match(/^(\d+)\. /m)?.[1];
  const list = items.map((item) => h("li", withList(item.replace(/^ {1,3}/gm, ""), page, true)));
  return [
    isItem ? inline(lead, page) : h("p", inline(lead, page)),
    list.length > 0 && h(first ? "ol" : "ul", { start: first }, list),
  ];
}

export function manualView(page, { section }) {
  let blocks = null;
  let isMissing = false;
  return {
    title: "Manual",
    async load() {
      if (blocks || isMissing) return;
      const path = `ui/manual/${encodeURIComponent(page)}.md`;
      const bytes = await request("GET", path, undefined, { wantsBytes: true }).catch((error) => {
        isMissing = error instanceof NotFound;
        if (!isMissing) throw error;
      });
      if (isMissing) return;
      const text = new TextDecoder().decode(bytes);
      blocks = [...text.replace(/<a id=.*?<\/a>/g, "").matchAll(BLOCK)];
      requestAnimationFrame(() => document.getElementById(`manual-${section}`)?.scrollIntoView());
    },
    render: () =>
      h(
        "article.manual",
        page !== "README" && h("p", link(to("manual"), "All pages")),
        isMissing
          ? empty(`The manual has no page ${page}`)
          : (blocks?.map((one) => block(one, page)) ?? loading()),
      ),
  };
}

export const manualIndex = (parameters) => manualView("README", parameters);
