// Displays the results of verifying a pasted receipt.

import { element } from "./forms.js";
import { audit } from "./receipt.js";

const MEANINGS = { holds: "good", fails: "bad", unchecked: "warn" };
const LABELS = { holds: "passed", fails: "failed", unchecked: "not checked" };

async function evidenceOf(job) {
  const response = await fetch(`/api/jobs/${encodeURIComponent(job)}/evidence`);
  const body = await response.json();
  if (!response.ok) throw new Error(body.error);
  return body;
}

export async function show(form) {
  const container = document.getElementById("findings");
  container.replaceChildren();
  const { cluster, inHouse, findings } = await audit(form.querySelector("textarea").value, evidenceOf);
  const count = (verdict) => findings.filter((finding) => finding.verdict === verdict).length;
  let verdict = "The receipt is valid.";
  if (count("fails")) verdict = "Do not trust this receipt: at least one check failed.";
  else if (inHouse) verdict = "Nothing wrong was found. The training ran on the organisation's own machines, so nobody independent has checked it.";
  else if (count("unchecked")) verdict = "Nothing wrong was found, but not everything could be checked.";
  const row = ({ what, verdict, detail }) =>
    element("li", {}, element("span", { className: `badge ${MEANINGS[verdict]}` }, LABELS[verdict]), ` ${what}`, element("div", { className: "quiet small" }, detail));
  const caveat = cluster ? `These checks rely on the coordinators of cluster ${cluster}. Compare that id with the id of a cluster that you trust.` : "";
  container.append(element("h3", {}, verdict), element("ul", { className: "rows" }, ...findings.map(row)), element("p", { className: "quiet small" }, caveat));
}
