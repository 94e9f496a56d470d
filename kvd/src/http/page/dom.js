// Builds elements. Strings become text nodes, so a name can never be taken for markup.

/** @typedef {Node | string} Content */

/** @param {string} namespace */
function builder(namespace) {
  /**
   * @param {string} tag
   * @param {Record<string, string | number>} attributes
   * @param {Content[]} children
   */
  return (tag, attributes, ...children) => {
    const element = document.createElementNS(namespace, tag);
    for (const [name, value] of Object.entries(attributes)) {
      element.setAttribute(name, String(value));
    }
    element.append(...children);
    return element;
  };
}

export const html = builder("http://www.w3.org/1999/xhtml");
export const svg = builder("http://www.w3.org/2000/svg");

export const detail = (/** @type {string} */ text) => html("small", {}, text);
export const badge = (/** @type {string} */ word) => html("span", { class: `badge ${word}` }, word);

/** @param {[string, Content[]][]} cells each with the title of its column, for narrow screens */
export function tableRow(cells) {
  return html("tr", {}, ...cells.map(([title, content]) => html("td", { "data-title": title }, ...content)));
}

/** @param {string} id */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * Sets an element's content. Unchanged nodes are kept, so that a selection survives a refresh and
 * a screen reader does not repeat them.
 * @param {Element} element
 * @param {Content[]} content
 */
export function update(element, ...content) {
  const before = [...element.childNodes];
  const after = [...html("div", {}, ...content).childNodes];
  if (before.length !== after.length) {
    element.replaceChildren(...after);
    return;
  }
  before.forEach((node, n) => {
    if (!node.cloneNode().isEqualNode(after[n].cloneNode())) node.replaceWith(after[n]);
    else if (node instanceof Element) update(node, ...after[n].childNodes);
  });
}
