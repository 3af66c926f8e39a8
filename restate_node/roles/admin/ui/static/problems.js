// Shows the diagnosis of the cluster. The node has judged it, as for `restatectl doctor`.

import { toManual } from "./address.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { link, muted, notice, withCode } from "./widgets.js";

const TONES = { error: "bad", warning: "warn", note: "quiet" };
const NO_RISK = "None.";

export const isProblem = ({ severity }) => severity !== "note";

/** The tone and the text of the whole cluster. */
export function health({ diagnosis: { verdict, findings } }) {
  if (verdict === "healthy") return ["good", "Cluster healthy"];
  return [TONES[verdict] ?? "bad", count(findings.filter(isProblem).length, "problem")];
}

export const findingNotice = ({ code, severity, summary, evidence, remedy }) =>
  notice(
    TONES[severity],
    h("strong", withCode(summary)),
    h("p", withCode(remedy.action), " ", h("code", remedy.command)),
    h(
      "details.evidence",
      h("summary", muted(`Evidence for ${code}`)),
      h(
        "ul",
        evidence.map((line) => h("li", withCode(line))),
      ),
      remedy.risk !== NO_RISK &&
        h("p", h("strong", "Risk of the command: "), withCode(remedy.risk)),
      h("p", link(toManual("findings", code), `${code} in the manual`)),
    ),
  );
