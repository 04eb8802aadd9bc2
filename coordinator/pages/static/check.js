// Shows what the audit of a pasted receipt finds.

import { element } from "./forms.js";
import { audit } from "./receipt.js";

const MEANINGS = { holds: "good", fails: "bad", unchecked: "warn" };

async function evidenceOf(job) {
  const answer = await fetch(`/api/jobs/${encodeURIComponent(job)}/evidence`);
  const said = await answer.json();
  if (!answer.ok) throw new Error(said.error);
  return said;
}

export async function show(form) {
  const place = document.getElementById("findings");
  place.replaceChildren();
  const { cluster, findings } = await audit(form.querySelector("textarea").value, evidenceOf);
  const count = (verdict) => findings.filter((finding) => finding.verdict === verdict).length;
  let verdict = "The receipt holds.";
  if (count("fails")) verdict = "Do not believe this receipt.";
  else if (count("unchecked")) verdict = "Nothing wrong was found, but not everything could be checked.";
  const row = ({ what, verdict, detail }) =>
    element("li", {}, element("span", { className: `badge ${MEANINGS[verdict]}` }, verdict), ` ${what}`, element("div", { className: "quiet small" }, detail));
  const whose = cluster ? `All of this rests on the coordinators of cluster ${cluster}. Compare that id with one that you know.` : "";
  place.append(element("h3", {}, verdict), element("ul", { className: "rows" }, ...findings.map(row)), element("p", { className: "quiet small" }, whose));
}
