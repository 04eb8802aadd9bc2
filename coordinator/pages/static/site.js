// Keeps a page up to date and shows whether it is. The server renders everything: the script
// refetches the page after a change, and patches only the elements that differ. Without this script
// the pages have the same content but do not update.

const SPACING_MS = 1500; // The minimum time between two fetches.
const BUSY_FOR_MS = 300_000; // A busy page is fetched at that rate for this long after the last change or user input.
const IDLE_MS = 20_000; // After that, a busy page is fetched at this interval.
const CALM_MS = 60_000; // Every live page is fetched at least this often.
const SILENT_MS = 10_000; // The connection counts as lost after this time. The server sends a heartbeat every four seconds.
const TICK_MS = 500;

const { cluster, signer } = document.body.dataset;
const badge = document.getElementById("live");
const tabs = new BroadcastChannel("changes");
const now = () => performance.now();
let tag = document.body.dataset.tag;
let [lastMessage, lastFetch, lastActivity] = [now(), now(), now()];
let [due, fetching, behind, paused] = [false, false, false, false];
let unsubscribe = null;

const liveness = () => document.querySelector("main").dataset.liveness;

/** Converts a document's timestamps to the reader's time zone. */
function localise(root) {
  const format = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
  for (const time of root.querySelectorAll("time")) {
    const moment = new Date(time.dateTime);
    if (!isNaN(moment)) [time.title, time.textContent] = [time.textContent, format.format(moment)];
  }
}

/** Updates an element to match another with minimal changes, which preserves focus, scroll position, expanded sections and user input. */
function morph(old, fresh) {
  // The server marks elements that must stay as the reader first saw them.
  if (fresh.hasAttribute("data-fixed")) return;
  // Expanded sections, the values of visible inputs and the form's nonce belong to the user, so
  // they are never updated.
  const isUserState = (name) => name === "open" || (name === "value" && old.matches("input:not([type=hidden]), [name=once]"));
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name) && !isUserState(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value && !isUserState(name)) old.setAttribute(name, value);
  const follows = old.matches("pre") && old.scrollTop + old.clientHeight >= old.scrollHeight - 4;
  // Use getAttribute, because a form's fields shadow its properties of the same name.
  const identity = (node) => `${node.nodeName} ${node.getAttribute?.("id")} ${node.getAttribute?.("action")}`;
  const left = [...old.childNodes].filter((node) => !node.hasAttribute?.("data-added"));
  const wanted = [...fresh.childNodes].map((node) => {
    const at = left.findIndex((candidate) => identity(candidate) === identity(node));
    return [at < 0 ? null : left.splice(at, 1)[0], node];
  });
  left.forEach((node) => node.remove());
  let place = old.firstChild;
  for (const [kept, node] of wanted) {
    // An element that a script has added keeps its position among the server's elements.
    while (kept && place?.hasAttribute?.("data-added")) place = place.nextSibling;
    if (kept && kept === place) place = place.nextSibling;
    else old.insertBefore(kept ?? document.importNode(node, true), place);
    if (kept?.nodeType === Node.ELEMENT_NODE) morph(kept, node);
    else if (kept && kept.data !== node.data) kept.data = node.data;
  }
  if (follows) old.scrollTop = old.scrollHeight;
}

/** Asks the wallet to sign a read claim for the private job or storage that the page shows. */
async function claim() {
  const job = document.getElementById("actions")?.dataset.reads;
  if (job && signer === "browser") await (await import("./wallet.js")).claim(job).catch(() => {});
}

async function refresh() {
  [fetching, due, lastFetch] = [true, false, now()];
  try {
    await claim();
    const headers = { accept: "text/html", "if-none-match": tag };
    const response = await fetch(location.href, { headers, cache: "no-store", signal: AbortSignal.timeout(SILENT_MS) });
    // A closed network has refused the claim. The sign-in page renews it, or says why it cannot.
    if (response.status === 401) return location.reload();
    if (response.status >= 500) behind = true;
    if (response.status !== 200 && response.status !== 404) return;
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    localise(fresh);
    for (const id of ["who", "content", "view"]) morph(document.getElementById(id), fresh.getElementById(id));
    [tag, lastActivity] = [fresh.body.dataset.tag, now()];
  } catch {
    due = true;
  } finally {
    fetching = false;
  }
}

function onMessage(message) {
  // Changes may have been missed while the connection was down.
  due ||= message === "changed" || now() - lastMessage > SILENT_MS;
  [lastMessage, behind] = [now(), message === "behind"];
}

/** Subscribes to changes. One visible tab holds the stream for all tabs, because browsers allow only six connections per server. */
function listen() {
  const ended = new AbortController();
  unsubscribe = () => ended.abort();
  const stream = async () => {
    while (!ended.signal.aborted) {
      const feed = new EventSource("/changes");
      await new Promise((over) => {
        feed.onmessage = ({ data }) => (onMessage(data), tabs.postMessage(data));
        feed.onerror = () => setTimeout(over, 3000);
        ended.signal.onabort = over;
      });
      feed.close();
    }
  };
  if (navigator.locks) navigator.locks.request("changes", { signal: ended.signal }, stream).catch(() => {});
  else stream();
}

function showStatus(state, text) {
  if (badge.textContent !== text) [badge.dataset.state, badge.textContent] = [state, text];
  document.getElementById("lost").hidden = state !== "off";
}

function tick() {
  if (document.hidden) return;
  const selection = document.getSelection();
  paused = !selection.isCollapsed && document.querySelector("main").contains(selection.anchorNode);
  const silence = now() - lastMessage;
  if (silence > SILENT_MS) showStatus("off", `Last contact ${silence < 60_000 ? `${Math.floor(silence / 10_000) * 10} s` : `${Math.floor(silence / 60_000)} min`} ago`);
  else if (behind) showStatus("behind", "No quorum: data may be stale");
  else showStatus(paused ? "paused" : "on", paused ? "Paused while text is selected" : "Live");
  const interval = liveness() !== "busy" ? CALM_MS : now() - lastActivity < BUSY_FOR_MS ? SPACING_MS : IDLE_MS;
  const sending = document.querySelector("form[aria-busy]");
  if (!fetching && !paused && !sending && now() - lastFetch >= (due ? SPACING_MS : interval)) refresh();
}

function onVisibilityChange() {
  unsubscribe?.();
  if (document.hidden) return;
  listen();
  [lastMessage, lastActivity, due] = [now(), now(), true];
}

const query = new URLSearchParams(location.search);
// A page opened from a local file counts as a cross-site navigation, even after a reload, so
// navigate to it afresh.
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

const signOn = query.has("sign_on_code") && document.querySelector("form[data-wallet=signOn]");
// Resuming could reload the page, which would interrupt the sign-on.
if (signOn) import("./forms.js").then((forms) => forms.send(signOn));
else if (cluster && signer === "browser" && localStorage.getItem(`key ${cluster}`)) import("./wallet.js").then((wallet) => wallet.resume());
if (cluster && liveness() !== "still") {
  tabs.onmessage = ({ data }) => onMessage(data);
  for (const name of ["pointerdown", "keydown"]) document.addEventListener(name, () => (lastActivity = now()));
  document.addEventListener("visibilitychange", onVisibilityChange);
  if (!document.hidden) listen();
  setInterval(tick, TICK_MS);
  tick();
  if (signer === "browser" && document.getElementById("actions")?.dataset.reads) refresh();
}
