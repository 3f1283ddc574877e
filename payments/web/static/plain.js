/** Strips Unicode control and format characters, which can reorder the surrounding text. */
export function plain(text) {
  if (typeof text !== 'string') return text;
  return text.replace(/[\t-\r\u0085]/gu, ' ').replace(/[\p{Cc}\p{Cf}]/gu, '');
}

/** Creates an element, skipping undefined attributes and sanitizing text children. */
export function element(tag, attributes = {}, ...children) {
  const e = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) if (value !== undefined) e.setAttribute(name, value);
  e.append(...children.map(plain));
  return e;
}
