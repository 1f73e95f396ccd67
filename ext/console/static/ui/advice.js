// Rewords the advice of the server, which is written for the command line, for the form that shows it.

const COMMAND_OR_OPTION = /`[^`]*`|(?<![\w-])--([a-z][a-z-]*)/g;

/**
 * Returns a message in which options such as --force are named by the labels of the inputs of a form
 * that stand for them. It also unfolds those inputs. Whole commands stay as they are.
 */
export function pointToInputs(text, form) {
  return text.replace(COMMAND_OR_OPTION, (whole, option) => {
    const input = option && form.elements.namedItem(option.replaceAll("-", "_"));
    if (!input) return whole;
    input.closest("details")?.setAttribute("open", "");
    const [label] = input.labels;
    const caption = label.querySelector("span")?.firstChild ?? label; // without a checkbox's hint
    return `the option “${caption.textContent}”`;
  });
}
