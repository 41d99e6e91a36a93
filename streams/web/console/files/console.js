// The frame: navigation, clock, login, and the page that the address names.
import { render, useErrorBoundary } from "../vendor/htm/standalone.module.js";
import {
  access,
  clock,
  Empty,
  html,
  plural,
  post,
  span,
  useEffect,
  useLive,
  useRef,
  useState,
} from "./kit.js";
import { OutageNotes } from "./outages.js";
import { causesOf, concerns, failingCount, Problems, unexplained } from "./problems.js";

const SILENT_S = 4;
const MODULES_OFF = document.body.dataset.modulesOff.split(" ");
const SHOWING_OTHERS = ["mirror", "links"]; // the overview links to what other nodes do of these
const isOff = (page) => [page?.module, page?.otherModule ?? page?.module].every((name) => MODULES_OFF.includes(name));

/** Read "#/links/us-east/ap-south" as page and arguments. */
function readAddress() {
  try {
    const [name, ...args] = location.hash.replace(/^#\/?/, "").split("/").map(decodeURIComponent);
    return { name: name || "overview", args };
  } catch {
    return { name: "", args: [] }; // a broken % escape names no page
  }
}

async function loadPages() {
  const names = document.body.dataset.pages.split(" ");
  const found = await Promise.all(
    names.map((name) =>
      import(`../pages/${name}.js`).then(
        (page) => ({ name, ...page }),
        (error) => ({
          name,
          title: name,
          order: 999,
          default: () => html`<${Empty} title="This page is broken">${error.message}<//>`,
        }),
      ),
    ),
  );
  return found.sort((a, b) => (a.order ?? 999) - (b.order ?? 999));
}

function Login({ right, onDone }) {
  const [error, setError] = useState("");
  async function submit(event) {
    event.preventDefault();
    const answer = await post("/login", { token: new FormData(event.target).get("token") });
    if (answer.error) setError(answer.error);
    else if (answer.data.rights.includes(right)) onDone();
    else setError(`This token has no ${right} permission.`);
  }
  return html`<form class="login" onSubmit=${submit}>
    <h1>${right === "read" ? "Sign in" : "Write access needed"}</h1>
    <label for="token">${right === "read" ? "Read" : "Write"} token (<code>web.${right}_token</code>)</label>
    <input id="token" name="token" type="password" autocomplete="current-password" required autofocus />
    <div><button class="main">Continue</button>
    ${right === "write" && html` <button type="button" onClick=${onDone}>Cancel</button>`}</div>
    ${error && html`<p role="alert" class="bad">${error}</p>`}
  </form>`;
}

/** Above the page, and the only thing that can be used until it is closed. */
function Modal({ onClose, children }) {
  const dialog = useRef(null);
  useEffect(() => dialog.current.showModal(), []);
  return html`<dialog ref=${dialog} onClose=${onClose}>${children}</dialog>`;
}

function Clock({ overview, atMs }) {
  const [, tick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => tick((n) => n + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  const silentS = (Date.now() - atMs) / 1000;
  const isSilent = silentS > SILENT_S;
  document.body.classList.toggle("silent", isSilent);
  if (!overview) return null;
  const said = isSilent ? `no update for ${span(silentS)}` : `${clock(overview.now_ms)} UTC, live`;
  return html`<p class="seen">
    <span>Seen from <b>${overview.region}</b></span>
    <span class="time ${isSilent ? "bad" : ""}">${said}</span>
  </p>`;
}

function Navigation({ pages, current, overview }) {
  const skip = (event) => {
    event.preventDefault();
    document.querySelector("main").focus();
  };
  useEffect(() => {
    const link = document.querySelector("nav [aria-current]");
    link?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [current]);
  return html`
    <a class="skip" href="#main" onClick=${skip}>Skip to the page</a>
    <nav aria-label="Pages">
      <a class="brand" href="#/overview">DWCP</a>
      ${pages.map(({ name, title, badge }) => {
        const number = overview && badge?.(overview);
        return html`
          <a key=${name} href="#/${name}" aria-current=${name === current ? "page" : undefined}>
            ${title}${number > 0 && html` <b class="badge">${number}</b>`}
          </a>`;
      })}
    </nav>`;
}

/** Keeps a page's error on that page: an uncaught one would stop all rendering. */
function Guarded({ children }) {
  const [error, retry] = useErrorBoundary((caught) => console.error(caught));
  useEffect(() => {
    addEventListener("hashchange", retry);
    return () => removeEventListener("hashchange", retry);
  }, []);
  if (!error) return children;
  return html`<${Empty} title="This page cannot be shown">
    ${String(error)}<br /><br /><button onClick=${retry}>Try again</button>
  <//>`;
}

function Frame({ pages }) {
  const [address, setAddress] = useState(readAddress());
  const [wanted, setWanted] = useState(""); // the right that is missing
  const [logins, setLogins] = useState(0);
  const { data: overview, atMs, error } = useLive(`/overview?logins=${logins}`);
  access.onDenied = setWanted;
  useEffect(() => {
    const turn = () => {
      setAddress(readAddress());
      scrollTo(0, 0);
    };
    addEventListener("hashchange", turn);
    return () => removeEventListener("hashchange", turn);
  }, []);
  const page = pages.find((one) => one.name === address.name);
  const problemCount = overview ? failingCount(overview) : 0;
  const alarm = problemCount ? `▲ ${plural(problemCount, "problem")} · ` : "";
  document.title = `${alarm}${page?.title ?? "Console"} · DWCP`;
  const onDone = () => {
    setWanted("");
    setLogins(logins + 1);
  };
  const login = html`<${Login} key=${wanted} right=${wanted} onDone=${onDone} />`;
  const shown = pages.filter((one) => one.title && !isOff(one));
  let body = html`<${Empty} title="There is no such page">Choose one above.<//>`;
  if (wanted === "read") body = login;
  else if (!overview) body = html`<p class="note">${error || "Loading …"}</p>`;
  else if (isOff(page) && !SHOWING_OTHERS.includes(page.module))
    body = html`<${Empty} title=${page.title}>The ${page.module} module is off at this node.<//>`;
  else if (page)
    body = html`<${Guarded} key=${page.name}>
      <${OutageNotes} overview=${overview} isWanted=${(row) => concerns(row, page)} />
      <${Problems} rows=${causesOf(unexplained(overview), (row) => concerns(row, page))} />
      <${page.default} overview=${overview} args=${address.args} />
    <//>`;
  return html`
    <header>
      <${Navigation} pages=${shown} current=${address.name} overview=${overview} />
      <${Clock} overview=${overview} atMs=${atMs} />
    </header>
    <main tabindex="-1">${body}</main>
    ${wanted === "write" && html`<${Modal} onClose=${onDone}>${login}<//>`}`;
}

render(html`<${Frame} pages=${await loadPages()} />`, document.body);
