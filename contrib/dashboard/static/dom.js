// Builds and updates elements. Strings always become text nodes: nothing here parses HTML.
"use strict";

const byId = (id) => document.getElementById(id);

/** Returns an HTML element. Children may be nested in arrays; false, null, undefined and "" are skipped. */
function html(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Is html for the elements of a drawing. */
function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (isPresent(value)) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter(isPresent));
  return element;
}

function isPresent(value) {
  return value !== false && value !== null && value !== undefined && value !== "";
}

/** Gives an element these children. It changes only what differs, so focus and selection survive a refresh. */
function update(element, ...children) {
  patchChildren(element, html("div", {}, children));
}

function patchChildren(current, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, i) => {
    const old = current.childNodes[i];
    if (old) patch(old, child);
    else current.append(child);
  });
  while (current.childNodes.length > children.length) current.lastChild.remove();
}

function patch(current, wanted) {
  if (current.isEqualNode(wanted)) return;
  const breaksAnother = current.dataset?.break !== wanted.dataset?.break; // such a button must not inherit the focus
  if (current.nodeName !== wanted.nodeName || current.nodeType === Node.TEXT_NODE || breaksAnother) {
    current.replaceWith(wanted);
    return;
  }
  for (const name of current.getAttributeNames()) {
    const setByViewer = name === "open"; // of <details>
    if (!wanted.hasAttribute(name) && !setByViewer) current.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) current.setAttribute(name, value);
  patchChildren(current, wanted);
}
