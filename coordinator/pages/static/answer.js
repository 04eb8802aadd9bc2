// Shows a language model's answer while `matrixai open` generates it. The format of the response is
// described in `src/generation.rs`.

import { element, post } from "./forms.js";

/** Submits a prompt, and shows the answer below the form. A refusal is thrown as an error. */
export async function show(form) {
  const stopped = new AbortController();
  const status = element("p", { role: "status", className: "quiet small" }, "One moment…");
  const stop = element("button", { type: "button", className: "second", onclick: () => stopped.abort() }, "Stop generating");
  const controls = element("p", {}, stop);
  const text = element("pre", { className: "answer" });
  const reasoning = element("pre", { className: "quiet" });
  const section = element("section", { id: "answer", tabIndex: -1 }, element("h3", {}, "Answer"), status, controls, text);
  document.getElementById("answer")?.remove();
  form.after(section);
  section.focus();
  try {
    const response = await post(form.getAttribute("action"), new URLSearchParams(new FormData(form)), { signal: stopped.signal });
    for await (const line of jsonLines(response.body)) {
      if (line.error) throw new Error(line.error);
      if (line.status) status.textContent = line.status;
      if (line.prompt) text.append(element("span", { className: "quiet" }, line.prompt));
      if (line.reasoning && !reasoning.isConnected) text.before(element("details", { open: true }, element("summary", {}, "Reasoning"), reasoning));
      if (line.reasoning) reasoning.append(line.reasoning);
      if (line.text) text.append(line.text);
      if (line.summary) status.textContent = line.summary;
    }
  } catch (error) {
    if (stopped.signal.aborted) {
      status.textContent = "You stopped the answer.";
      return;
    }
    status.textContent = "The answer is incomplete.";
    if (!text.textContent) section.remove();
    // The error appears beside the form's button.
    form.querySelector("button").focus();
    throw error;
  } finally {
    if (document.activeElement === stop) section.focus();
    controls.remove();
  }
}

/** Yields the JSON value of each line of a response body as it arrives. */
async function* jsonLines(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let incomplete = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (incomplete + chunk.value).split("\n");
    incomplete = lines.pop();
    for (const line of lines) yield JSON.parse(line);
  }
}
