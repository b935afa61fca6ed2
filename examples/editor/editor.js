// The page: CodeMirror, bound to a Yjs document that y-websocket keeps in sync with one Trefoil region.
import { standardKeymap } from "@codemirror/commands";
import { EditorState } from "@codemirror/state";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { yCollab, yUndoManagerKeymap } from "y-codemirror.next";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

/** @typedef {{ name: string, color: string, servers: string[] }} Region */

/** @param {string} id */
function element(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * Connects to the region's first node, and moves on to the next one whenever the connection closes.
 * @param {Region} region
 * @param {string} key
 */
function connect({ name, color, servers }, key) {
  // Without disableBc, tabs of one browser would exchange edits directly and bypass Trefoil.
  const provider = new WebsocketProvider(servers[0], encodeURIComponent(key), new Y.Doc(), { disableBc: true });
  provider.on("connection-close", () => {
    provider.serverUrl = servers[(servers.indexOf(provider.serverUrl) + 1) % servers.length];
  });
  provider.awareness.setLocalStateField("user", { name, color });
  return provider;
}

/** @param {WebsocketProvider} provider */
function showConnection(provider) {
  const render = () => {
    const online = provider.shouldConnect;
    const connected = online && provider.wsconnected && provider.synced;
    element("status").textContent = connected ? "Connected" : online ? "Connecting" : "Offline";
    element("status").classList.toggle("connected", connected);
    element("toggle").textContent = online ? "Go offline" : "Go online";
    element("server").textContent = provider.serverUrl;
  };
  provider.on("status", render);
  provider.on("sync", render);
  element("toggle").addEventListener("click", () => {
    if (provider.shouldConnect) provider.disconnect();
    else provider.connect();
    render();
  });
  render();
}

/** @param {WebsocketProvider["awareness"]} awareness */
function showPresence(awareness) {
  const render = () => {
    const users = [...awareness.getStates()].filter(([, state]) => state.user);
    const items = users.map(([client, { user }]) => {
      const item = document.createElement("li");
      item.textContent = client === awareness.clientID ? `${user.name} (you)` : user.name;
      item.style.backgroundColor = user.color;
      return item;
    });
    element("present").replaceChildren(...items);
  };
  awareness.on("change", render);
  render();
}

/** @type {Region} */
const region = await (await fetch("region.json")).json();
const key = new URLSearchParams(location.search).get("key") || "notes";
const provider = connect(region, key);
// DOC.GET returns the Y.Text with this name.
const text = provider.doc.getText("text");

new EditorView({
  parent: element("editor"),
  extensions: [
    keymap.of([...yUndoManagerKeymap, ...standardKeymap]),
    // Yjs counts "\r\n" as two characters, so CodeMirror must not treat it as one line break.
    EditorState.lineSeparator.of("\n"),
    EditorView.lineWrapping,
    EditorView.contentAttributes.of({ "aria-label": "Document" }),
    placeholder("Type here, and watch the other region's page."),
    yCollab(text, provider.awareness),
  ],
}).focus();

document.title = `${key} in ${region.name} - Trefoil editor`;
document.documentElement.style.setProperty("--region", region.color);
element("region").textContent = region.name;
element("key").textContent = key;
showConnection(provider);
showPresence(provider.awareness);
