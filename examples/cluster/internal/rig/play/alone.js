// This page shows only the buttons. It switches back to the console as soon as a node is serving.

import { showPanel } from "./panel.js";

const dom = "/console/dom.js";
/** @type {typeof import("../../../../../admin/console/dom.js")} */
const { find, h } = await import(dom);

showPanel(find("#extension"), h, (board) => {
  if (board.Nodes.some((node) => node.State === "serving")) location.replace(`/console/${location.hash}`);
});
