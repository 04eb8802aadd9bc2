// Keeps a page up to date, and honest about whether it is. The server renders everything: the page is fetched again when something
// has happened, and only what differs is changed. Without this file the pages read the same, only still.

const SPACING_MS = 1500; // least time between two fetches
const BUSY_FOR_MS = 300_000; // a busy page is fetched at that rate for so long after its last change, or the reader's last move
const DOZING_MS = 20_000; // and then at this one
const CALM_MS = 60_000; // any page is fetched this often
const SILENT_MS = 10_000; // the server says something every four seconds
const TICK_MS = 500;

const { cluster, signer } = document.body.dataset;
const badge = document.getElementById("live");
const tabs = new BroadcastChannel("changes");
const now = () => performance.now();
let tag = document.body.dataset.tag;
let [heard, fetched, stirred] = [now(), now(), now()];
let [due, fetching, behind, paused] = [false, false, false, false];
let deafen = null;

const liveness = () => document.querySelector("main").dataset.liveness;

/** Puts the times of a document into the reader's own zone. */
function localise(root) {
  const format = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
  for (const time of root.querySelectorAll("time")) {
    const moment = new Date(time.dateTime);
    if (!isNaN(moment)) [time.title, time.textContent] = [time.textContent, format.format(moment)];
  }
}

/** Makes an element like another by the fewest changes, so that focus, scrolling, open folds and what was typed stay. */
function morph(old, fresh) {
  // The server marks what must stay as the reader first saw it.
  if (fresh.hasAttribute("data-fixed")) return;
  // Nor does a price change under the reader's finger.
  const readers = (name) => name === "open" || (name === "value" && old.matches("input:not([type=hidden]), [name=once]"));
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name) && !readers(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value && !readers(name)) old.setAttribute(name, value);
  const follows = old.matches("pre") && old.scrollTop + old.clientHeight >= old.scrollHeight - 4;
  // The attribute, since a form's fields hide its properties.
  const identity = (node) => `${node.nodeName} ${node.getAttribute?.("id")} ${node.getAttribute?.("action")}`;
  const left = [...old.childNodes].filter((node) => !node.hasAttribute?.("data-added"));
  const wanted = [...fresh.childNodes].map((node) => {
    const at = left.findIndex((candidate) => identity(candidate) === identity(node));
    return [at < 0 ? null : left.splice(at, 1)[0], node];
  });
  left.forEach((node) => node.remove());
  let place = old.firstChild;
  for (const [kept, node] of wanted) {
    if (kept && kept === place) place = place.nextSibling;
    else old.insertBefore(kept ?? document.importNode(node, true), place);
    if (kept?.nodeType === Node.ELEMENT_NODE) morph(kept, node);
    else if (kept && kept.data !== node.data) kept.data = node.data;
  }
  if (follows) old.scrollTop = old.scrollHeight;
}

/** Has the wallet sign for a private job that the page shows. */
async function claim() {
  const job = document.getElementById("actions")?.dataset.reads;
  if (job && signer === "browser") await (await import("./wallet.js")).claim(job).catch(() => {});
}

async function refresh() {
  [fetching, due, fetched] = [true, false, now()];
  try {
    await claim();
    const headers = { accept: "text/html", "if-none-match": tag };
    const answer = await fetch(location.href, { headers, cache: "no-store", signal: AbortSignal.timeout(SILENT_MS) });
    if (answer.status >= 500) behind = true;
    if (answer.status !== 200 && answer.status !== 404) return;
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
    localise(fresh);
    for (const id of ["who", "content", "view"]) morph(document.getElementById(id), fresh.getElementById(id));
    [tag, stirred] = [fresh.body.dataset.tag, now()];
  } catch {
    due = true;
  } finally {
    fetching = false;
  }
}

function hear(word) {
  // Whatever happened during a silence was missed.
  due ||= word === "changed" || now() - heard > SILENT_MS;
  [heard, behind] = [now(), word === "behind"];
}

/** One stream for all tabs of this site, held by one that is seen: browsers allow a server only six connections. */
function listen() {
  const ended = new AbortController();
  deafen = () => ended.abort();
  const stream = async () => {
    while (!ended.signal.aborted) {
      const feed = new EventSource("/changes");
      await new Promise((over) => {
        feed.onmessage = ({ data }) => (hear(data), tabs.postMessage(data));
        feed.onerror = () => setTimeout(over, 3000);
        ended.signal.onabort = over;
      });
      feed.close();
    }
  };
  if (navigator.locks) navigator.locks.request("changes", { signal: ended.signal }, stream).catch(() => {});
  else stream();
}

function say(state, text) {
  if (badge.textContent !== text) [badge.dataset.state, badge.textContent] = [state, text];
  document.getElementById("lost").hidden = state !== "off";
}

function tick() {
  if (document.hidden) return;
  const selection = document.getSelection();
  paused = !selection.isCollapsed && document.querySelector("main").contains(selection.anchorNode);
  const silence = now() - heard;
  if (silence > SILENT_MS) say("off", `Last heard ${silence < 60_000 ? `${Math.floor(silence / 10_000) * 10} s` : `${Math.floor(silence / 60_000)} min`} ago`);
  else if (behind) say("behind", "No quorum: figures may be old");
  else say(paused ? "paused" : "on", paused ? "Paused while text is selected" : "Live");
  const every = liveness() !== "busy" ? CALM_MS : now() - stirred < BUSY_FOR_MS ? SPACING_MS : DOZING_MS;
  const sending = document.querySelector("form[aria-busy]");
  if (!fetching && !paused && !sending && now() - fetched >= (due ? SPACING_MS : every)) refresh();
}

function shown() {
  deafen?.();
  if (document.hidden) return;
  listen();
  [heard, stirred, due] = [now(), now(), true];
}

const query = new URLSearchParams(location.search);
// A page that a file has led to stays another site's visit, also when it is reloaded.
if (query.has("anew")) location.replace(location.pathname);
else if (query.has("token")) history.replaceState(null, "", location.pathname);
localise(document);
for (const written of document.querySelectorAll("pre.written")) written.scrollTop = written.scrollHeight;
const narrow = matchMedia("(max-width: 40rem)");
const foldFilters = () => document.querySelectorAll(".narrow-fold").forEach((fold) => (fold.open = !narrow.matches));
narrow.addEventListener("change", foldFilters);
foldFilters();

document.addEventListener("outdated", () => (due = true));
document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!form.classList.contains("deed")) return;
  event.preventDefault();
  (await import("./forms.js")).send(form);
});
document.addEventListener("change", async ({ target }) => {
  if (target.form?.hasAttribute("data-at-once")) target.form.submit();
  else if (target.dataset.columns) (await import("./forms.js")).suggestColumns(target);
});
document.addEventListener("click", async ({ target }) => {
  if (!target.matches("[data-copy]")) return;
  const code = target.parentElement.querySelector("code");
  try {
    await navigator.clipboard.writeText(code.textContent);
    target.textContent = "Copied";
  } catch {
    document.getSelection().selectAllChildren(code);
  }
});

if (cluster && signer === "browser" && localStorage.getItem(`key ${cluster}`)) import("./wallet.js").then((wallet) => wallet.resume());
if (cluster && liveness() !== "still") {
  tabs.onmessage = ({ data }) => hear(data);
  for (const name of ["pointerdown", "keydown"]) document.addEventListener(name, () => (stirred = now()));
  document.addEventListener("visibilitychange", shown);
  if (!document.hidden) listen();
  setInterval(tick, TICK_MS);
  tick();
  if (signer === "browser" && document.getElementById("actions")?.dataset.reads) refresh();
}
