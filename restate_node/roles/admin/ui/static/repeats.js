// Keeps an action from running twice: its work may be over before the second click of a double
// click, or the second press of a key. Each button that changes something is primary or dangerous.

const DOUBLE_PRESS_MS = 500;
const ACTION = "button:is(.primary, .danger)";
/** Where a click or a key starts an action. Enter in a field sends its form. */
const TARGETS = { click: ACTION, " ": ACTION, Enter: `${ACTION}, input, select` };
let lastPress = null;

/** The browser counts the clicks of a mouse, but not the presses of a key. */
function isRepeat(event) {
  if (event.type === "click") return event.detail > 1;
  const former = lastPress;
  lastPress = event;
  const isSoon = former?.key === event.key && event.timeStamp - former.timeStamp < DOUBLE_PRESS_MS;
  return isSoon || event.repeat;
}

function dropRepeat(event) {
  const targets = TARGETS[event.key ?? event.type];
  if (!isRepeat(event) || !targets || !event.target.closest(targets)) return;
  event.preventDefault();
  event.stopPropagation();
}

export function guardActions() {
  for (const type of ["click", "keydown"]) addEventListener(type, dropRepeat, { capture: true });
}
