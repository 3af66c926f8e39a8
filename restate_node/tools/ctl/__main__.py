"""Entry of `restatectl`: runs the command and returns its exit code.

0 done · 1 failed, one line on stderr says why · 2 wrong command line · 130 interrupted
"""

from __future__ import annotations

import gc
import os
import sys

from restate_node.installation import Extra
from restate_node.node.interpreter.imports import speed_up_imports
from restate_node.runtime.fatal_signals import enable_faulthandler
from restate_node.runtime.terminal import print_any_text, save_documents_as_utf8

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130
COLLECT_AFTER = 200_000
"""New objects before a garbage collection. Imports make fewer, and leave little garbage."""


def main() -> None:
    """The console script."""
    enable_faulthandler()
    gc.set_threshold(COLLECT_AFTER)
    speed_up_imports()
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # its log lines would mix with ours
    print_any_text()
    save_documents_as_utf8()
    if (reason := Extra.NODE.why_missing("restatectl")) is not None:
        sys.exit(f"Error: {reason}")
    try:
        code = run(sys.argv[1:])
    except KeyboardInterrupt:
        code = EXIT_INTERRUPTED
    gc.freeze()  # The collections at exit would take a tenth of a command's time.
    sys.exit(code)


def run(arguments: list[str]) -> int:
    """Run one command line, and return its exit code."""
    import typer

    from restate_node.tools.ctl.app import build_app
    from restate_node.tools.ctl.completion import prepare_completion
    from restate_node.tools.ctl.errors import CtlError, StdoutClosed, UsageError, one_line

    prepare_completion(os.environ)
    try:
        result = build_app()(arguments, prog_name="restatectl", standalone_mode=False)
        return result if isinstance(result, int) else 0
    except UsageError as error:
        code, message = 2, str(error)
    except CtlError as error:
        code, message = EXIT_FAILED, str(error)
    except StdoutClosed:
        # The interpreter flushes stdout again at exit. Send that to the null device.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except typer.TyperException as error:
        code, message = error.exit_code, error.format_message()
    except ModuleNotFoundError as error:
        if sys.platform != "win32" or error.name != "fcntl":
            raise
        code, message = EXIT_FAILED, "this command does not run on Windows: use WSL or the image"
    except typer.Abort:
        code, message = EXIT_FAILED, "aborted"
    if message:
        sys.stderr.write(f"Error: {one_line(message)}\n")
    return code


if __name__ == "__main__":
    main()
