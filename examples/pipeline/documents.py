"""Summarises documents with a paid model, page by page. A person approves each summary."""

import os

import restate
from pydantic import BaseModel

document = restate.Workflow("Document")
model = restate.Service("Model")


class Upload(BaseModel):
    tenant: str
    pages: list[str]


async def ask_model(page: str) -> str:
    """Stands for the paid request."""
    print("paid for", page)
    if page in os.environ.get("REFUSED_PAGES", "").split():
        raise restate.TerminalError(f"the model has refused {page}", status_code=400)
    return page.upper()


@model.handler()
async def summarize(ctx: restate.Context, page: str) -> str:
    return await ctx.run_typed("ask", ask_model, page=page)


@document.main()
async def run(ctx: restate.WorkflowContext, upload: Upload) -> list[str]:
    paced = ctx.scope("model")
    calls = [paced.service_call(summarize, page, limit_key=upload.tenant) for page in upload.pages]
    summaries = []
    for call in calls:
        summaries.append(await call)
        if len(summaries) % 10 == 0:
            ctx.set("progress", f"{len(summaries)} of {len(calls)} pages")
    ctx.set("progress", "waits for approval")
    return summaries if await ctx.promise("approved").value() else []


@document.handler()
async def progress(ctx: restate.WorkflowSharedContext) -> str:
    return await ctx.get("progress") or "begun"


@document.handler()
async def approve(ctx: restate.WorkflowSharedContext, is_approved: bool) -> None:
    await ctx.promise("approved").resolve(is_approved)


app = restate.app([document, model])
