/** A text of others as a person may see it: without the characters that Unicode calls controls and formats, which turn the words around them. */
export function plain(text) { return typeof text === 'string' ? text.replace(/[\t-\r\u0085]/gu, ' ').replace(/[\p{Cc}\p{Cf}]/gu, '') : text; }

/** An element with attributes, those that are not undefined, and with texts as a person may see them. */
export function element(tag, attributes = {}, ...children) {
  const e = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) if (value !== undefined) e.setAttribute(name, value);
  e.append(...children.map(plain));
  return e;
}
