"""A service over HTTP whose steps write words that name their attempt. It runs as a process."""

import asyncio
import secrets
import sys

import restate

import restate_node

WORDS = 30
teller = restate.Service("Teller")


@teller.handler()
async def ask(ctx: restate.Context) -> dict[str, str]:
    async def tell(part: str) -> str:
        words = [f"{secrets.token_hex(2)} " for _ in range(WORDS)]
        async with restate_node.stream(ctx, part) as out:
            for word in words:
                await out.write(word)
                await asyncio.sleep(0.05)
        return "".join(words)

    first, other, second = [await ctx.run_typed("tell", tell, part=part) for part in "aba"]
    return {"a": first + second, "b": other}


if __name__ == "__main__":
    asyncio.run(restate.serve(restate.app([teller]), host="127.0.0.1", port=int(sys.argv[1])))
