// Sends forms so that what went wrong is said beside their button, and what was typed stays.

/** Sends a form of class `deed`, once at a time. */
export async function send(form) {
  if (form.hasAttribute("aria-busy")) return;
  form.setAttribute("aria-busy", "true");
  tell(form, "");
  try {
    const next = await act(form);
    // A reload would lose the live output of a job until its machines have reported it.
    if (next && form.getAttribute("action") === "/do/stop-job") document.dispatchEvent(new Event("outdated"));
    else if (next) return go(next);
  } catch (error) {
    const lost = error instanceof TypeError || error.name === "TimeoutError";
    tell(form, lost ? "No answer came. Press the button again: it is done once at most." : error.message, "error");
  }
  form.removeAttribute("aria-busy");
}

/** Does what a form is for, and answers the page to go on with, if any. */
async function act(form) {
  const action = form.getAttribute("action");
  if (form.dataset.wallet) return (await import("./keys.js"))[form.dataset.wallet](form);
  if (form.hasAttribute("data-audit")) return (await import("./check.js")).show(form);
  if (action.startsWith("/do/") && document.body.dataset.signer === "browser") {
    return (await import("./wallet.js")).act(action, Object.fromEntries(new FormData(form)));
  }
  await takeFiles(form);
  if (action.startsWith("/jobs/")) tell(form, "One moment…");
  const answer = await post(action, new URLSearchParams(new FormData(form)));
  tell(form, "");
  const [kind, saved] = ["content-type", "content-disposition"].map((name) => answer.headers.get(name));
  if (kind.includes("json")) return (await answer.json()).next;
  if (saved) save(saved.split('"')[1], await answer.blob()).click();
  else showBelow(form, await answer.text());
}

/** Posts a body; a refusal is an error with the server's sentence, and its status. */
export async function post(address, body, options = {}) {
  const answer = await fetch(address, { method: "POST", body, headers: { accept: "application/json" }, ...options });
  if (answer.ok) return answer;
  const said = await answer.json().catch(() => ({}));
  throw Object.assign(new Error(said.error ?? `The server answered ${answer.status}.`), { status: answer.status });
}

function go(next) {
  const [here, there] = [location, new URL(next, location.href)];
  if (here.pathname !== there.pathname) return location.assign(there);
  // The same page keeps its choices.
  location.hash = there.hash;
  location.reload();
}

/** An element of the reader's own, which bringing the page up to date leaves alone. */
export function element(name, properties = {}, ...children) {
  const made = Object.assign(document.createElement(name), properties);
  made.dataset.added = "";
  made.append(...children);
  return made;
}

function tell(form, text, kind = "quiet") {
  form.querySelector(":scope > [role=alert]")?.remove();
  if (text) form.append(element("p", { role: "alert", className: `said ${kind}` }, text));
}

/** A link that saves a file. */
export function save(name, blob, ...children) {
  return element("a", { href: URL.createObjectURL(blob), download: name, className: "button second" }, ...children);
}

/** Shows the last card of the page that a form led to below that form, until the form changes. */
function showBelow(form, page) {
  const card = new DOMParser().parseFromString(page, "text/html").querySelector("main > .card:last-child");
  document.getElementById(card.id)?.remove();
  const shown = document.importNode(card, true);
  shown.dataset.added = "";
  (form.closest(".halves") ?? form.closest(".card")).after(shown);
  form.addEventListener("input", () => shown.remove(), { once: true });
  shown.tabIndex = -1;
  shown.focus();
}

/** Hands the chosen files to the program on this computer. */
async function takeFiles(form) {
  const small = form.querySelector("[data-into]");
  if (small) form.elements[small.dataset.into].value = await small.files[0].slice(0, 4096).text();
  const chosen = [...(form.querySelector("[data-upload]")?.files ?? [])];
  const files = chosen.filter((file) => !file.webkitRelativePath.split("/").includes(".git"));
  for (const [at, file] of files.entries()) {
    tell(form, `Reading file ${at + 1} of ${files.length}…`);
    const query = new URLSearchParams({ path: file.webkitRelativePath || file.name, first: at ? "" : "yes" });
    await post(`/drafts/${form.elements.once.value}?${query}`, file, { method: "PUT" });
  }
}

/** Offers the titles of a chosen CSV file's columns. They only save typing: the program reads the table by itself. */
export async function suggestColumns(input) {
  const [file] = input.files;
  const line = /\.(csv|tsv|txt)$/i.test(file?.name) ? (await file.slice(0, 65_536).text()).split(/\r?\n/)[0] : "";
  const [titles] = [",", ";", "\t"].map((sign) => line.split(sign)).sort((one, other) => other.length - one.length);
  const options = titles.map((title) => element("option", { value: title.trim().replace(/^"|"$/g, "") }));
  document.getElementById(input.dataset.columns).replaceChildren(...options);
}

// A page that the Back button brings out of the browser's memory may be sent again.
addEventListener("pageshow", () => document.querySelectorAll("form[aria-busy]").forEach((form) => form.removeAttribute("aria-busy")));
