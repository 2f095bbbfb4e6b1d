// Finds elements, and shows notices and dialogs. All text is set with textContent.

const CARRIED_NOTICE = "metastore-notice";
const NOTICE_MS = 8000;
/** The most entries that a dialog lists. */
const MAX_ITEMS = 200;

let noticeTimer = 0;

/**
 * Returns an element that the page is known to have.
 * @param {string} selector
 * @returns {HTMLElement}
 */
export function find(selector) {
  const found = document.querySelector(selector);
  if (!(found instanceof HTMLElement)) throw new Error(`the page has no ${selector}`);
  return found;
}

/**
 * Returns the nearest element around an event's target that matches a selector.
 * @param {Event} event
 * @param {string} selector
 */
export function closest(event, selector) {
  return event.target instanceof Element ? event.target.closest(selector) : null;
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/** @param {number} bytes */
export function formatBytes(bytes) {
  const unit = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), 3);
  return unit === 0 ? `${bytes} B` : `${(bytes / 1024 ** unit).toFixed(1)} ${["KiB", "MiB", "GiB"][unit - 1]}`;
}

/** @param {string} text */
export function notify(text) {
  const notice = find("#notice");
  notice.textContent = text;
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => notice.replaceChildren(), NOTICE_MS);
}

/**
 * Opens another page, and shows a notice there.
 * @param {string} url
 * @param {string} notice
 */
export function navigate(url, notice) {
  sessionStorage.setItem(CARRIED_NOTICE, notice);
  location.assign(url);
}

export function showCarriedNotice() {
  const text = sessionStorage.getItem(CARRIED_NOTICE);
  sessionStorage.removeItem(CARRIED_NOTICE);
  if (text) notify(text);
}

/**
 * Shows a modal dialog. With `confirm`, it has a second button with that label.
 * @param {{title: string, text: string, items?: string[], confirm?: string, isRisky?: boolean}} content
 * @returns {Promise<boolean>} Whether the user confirmed.
 */
export function showDialog({ title, text, items = [], confirm = "", isRisky = true }) {
  const dialog = /** @type {HTMLDialogElement} */ (find("#dialog"));
  const listed = items.length > MAX_ITEMS ? [...items.slice(0, MAX_ITEMS), `and ${items.length - MAX_ITEMS} more`] : items;
  find("#dialog-title").textContent = title;
  find("#dialog-text").textContent = text;
  find("#dialog-items").replaceChildren(
    ...listed.map((item) => Object.assign(document.createElement("li"), { textContent: item })),
  );
  find("#dialog-close").textContent = confirm && isRisky ? "Go back" : "Close";
  Object.assign(find("#dialog-confirm"), { textContent: confirm, hidden: !confirm, className: isRisky ? "danger" : "primary" });
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(dialog.returnValue === "confirm"), { once: true });
  });
}
