// Asks before the user loses a draft: what is typed, and not yet saved, sent or run.

export let hasDraft = () => false;

/** From now on, `check` tells whether there is a draft. */
export const guardDrafts = (check) => (hasDraft = check);

export const mayDiscard = () => confirm("Discard your unsaved changes?");

/** Each way out of a view asks here. */
export const mayLeave = () => !hasDraft() || mayDiscard();

// A reload, a link to another node, or closing the tab. The browser asks in its own words.
addEventListener("beforeunload", (event) => hasDraft() && event.preventDefault());
