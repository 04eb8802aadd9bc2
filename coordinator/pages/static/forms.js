// Submits forms with fetch, so that errors appear beside the button and the user's input is
// preserved.

/** Submits a form of class `deed`, unless it is already being submitted. */
export async function send(form) {
  if (form.hasAttribute("aria-busy")) return;
  form.setAttribute("aria-busy", "true");
  showMessage(form, "");
  try {
    const next = await act(form);
    // A reload would lose the live output of a job until its machines have reported it.
    if (next && form.getAttribute("action") === "/do/stop-job") document.dispatchEvent(new Event("outdated"));
    else if (next) return go(next);
  } catch (error) {
    const lost = error instanceof TypeError || error.name === "TimeoutError";
    showMessage(form, lost ? "The server did not respond. Press the button again; the action will not be performed twice." : error.message, "error");
  }
  form.removeAttribute("aria-busy");
}

/** Performs a form's action, and returns the URL of the next page, if any. */
async function act(form) {
  const action = form.getAttribute("action");
  if (form.dataset.wallet) return (await import("./keys.js"))[form.dataset.wallet](form);
  if (form.hasAttribute("data-audit")) return (await import("./check.js")).show(form);
  if (action.startsWith("/do/") && document.body.dataset.signer === "browser") {
    return (await import("./wallet.js")).act(action, Object.fromEntries(new FormData(form)));
  }
  if (action.endsWith("/generate")) return (await import("./answer.js")).show(form);
  await uploadFiles(form);
  if (action.startsWith("/jobs/")) showMessage(form, "One moment…");
  const response = await post(action, new URLSearchParams(new FormData(form)));
  showMessage(form, "");
  const [contentType, disposition] = ["content-type", "content-disposition"].map((name) => response.headers.get(name));
  if (contentType.includes("json")) return (await response.json()).next;
  if (disposition) save(disposition.split('"')[1], await response.blob()).click();
  else showBelow(form, await response.text());
}

/** Posts a body. A refusal is thrown as an error with the server's message and HTTP status. */
export async function post(address, body, options = {}) {
  const response = await fetch(address, { method: "POST", body, headers: { accept: "application/json" }, ...options });
  if (response.ok) return response;
  const failure = await response.json().catch(() => ({}));
  throw Object.assign(new Error(failure.error ?? `The server responded with status ${response.status}.`), { status: response.status });
}

function go(next) {
  const [here, there] = [location, new URL(next, location.href)];
  if (here.pathname !== there.pathname) return location.assign(there);
  // Reload instead of navigating, so that the page keeps its query parameters.
  location.hash = there.hash;
  location.reload();
}

/** Creates a client-side element, which live updates leave untouched. */
export function element(name, properties = {}, ...children) {
  const created = Object.assign(document.createElement(name), properties);
  created.dataset.added = "";
  created.append(...children);
  return created;
}

function showMessage(form, text, kind = "quiet") {
  form.querySelector(":scope > [role=alert]")?.remove();
  if (text) form.append(element("p", { role: "alert", className: `said ${kind}` }, text));
}

/** Creates a link that downloads a blob as a file. */
export function save(name, blob, ...children) {
  return element("a", { href: URL.createObjectURL(blob), download: name, className: "button second" }, ...children);
}

/** Shows the last card of the response page below the form, until the form is edited. */
function showBelow(form, page) {
  const card = new DOMParser().parseFromString(page, "text/html").querySelector("main > .card:last-child");
  document.getElementById(card.id)?.remove();
  const shown = document.importNode(card, true);
  shown.dataset.added = "";
  (form.closest(".halves") ?? form.closest(".card, #actions")).after(shown);
  form.addEventListener("input", () => shown.remove(), { once: true });
  shown.tabIndex = -1;
  shown.focus();
}

/** Uploads the chosen files to the local `matrixai open` process. */
async function uploadFiles(form) {
  const small = form.querySelector("[data-into]");
  if (small) form.elements[small.dataset.into].value = await small.files[0].slice(0, 4096).text();
  const chosen = [...(form.querySelector("[data-upload]")?.files ?? [])];
  const files = chosen.filter((file) => !file.webkitRelativePath.split("/").includes(".git"));
  // The server enforces this limit too, but only after the whole file has been copied.
  const bytesMax = Number(form.querySelector("[data-bytes-max]")?.dataset.bytesMax ?? Infinity);
  if (files.some((file) => file.size > bytesMax)) throw new Error(`The file is larger than the limit of ${bytesMax / 2 ** 30} GiB. Split it into smaller files.`);
  for (const [at, file] of files.entries()) {
    showMessage(form, `Reading file ${at + 1} of ${files.length}…`);
    const query = new URLSearchParams({ path: file.webkitRelativePath || file.name, first: at ? "" : "yes" });
    await post(`/drafts/${form.elements.once.value}?${query}`, file, { method: "PUT" });
  }
}

/** Suggests the column names of the chosen CSV file. This only saves typing, because the program parses the table itself. */
export async function suggestColumns(input) {
  const [file] = input.files;
  const line = /\.(csv|tsv|txt)$/i.test(file?.name) ? (await file.slice(0, 65_536).text()).split(/\r?\n/)[0] : "";
  const [titles] = [",", ";", "\t"].map((sign) => line.split(sign)).sort((one, other) => other.length - one.length);
  const options = titles.map((title) => element("option", { value: title.trim().replace(/^"|"$/g, "") }));
  document.getElementById(input.dataset.columns).replaceChildren(...options);
}

// Re-enable forms when the Back button restores a page from the browser's cache.
addEventListener("pageshow", () => document.querySelectorAll("form[aria-busy]").forEach((form) => form.removeAttribute("aria-busy")));
