"""Awakeables and questions under each SDK, whose workflow is restarted under its key."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import httpx
import pytest

from tests.manual.test_other_languages import WITHIN_S, build
from tests.ports import free_ports
from tests.process.node_processes import eventually, http
from tests.process.test_retry_commands import patch_at
from tests.tools.dev.running_command import running

pytestmark = [pytest.mark.process, pytest.mark.slow]

PYTHON = """
import os, restate
greeter = restate.Workflow("Greeter")

@greeter.main()
async def Run(ctx: restate.WorkflowContext) -> str:
    id, answer = ctx.awakeable()
    await ctx.run_typed("ask", lambda: print("asked", id, flush=True))
    text = await answer
    if os.path.exists("bug"):
        raise restate.TerminalError("bug")
    return text

@greeter.handler()
async def Answer(ctx: restate.WorkflowSharedContext, id: str) -> None:
    ctx.resolve_awakeable(id, id)

app = restate.app([greeter])
"""
TYPESCRIPT = """
import * as restate from "@restatedev/restate-sdk";
import fs from "node:fs";

async function run(ctx: restate.WorkflowContext): Promise<string> {
  const { id, promise } = ctx.awakeable<string>();
  await ctx.run("ask", () => console.log("asked", id));
  const text = await promise;
  if (fs.existsSync("bug")) throw new restate.TerminalError("bug");
  return text;
}
const Answer = async (ctx: restate.WorkflowSharedContext, id: string) =>
  ctx.resolveAwakeable(id, id);

restate.serve({ services: [restate.workflow({ name: "Greeter", handlers: { run, Answer } })] });
"""
JAVA = """
package shop;

import dev.restate.sdk.*;
import dev.restate.sdk.annotation.*;
import dev.restate.sdk.common.TerminalException;
import dev.restate.sdk.endpoint.Endpoint;
import dev.restate.sdk.http.vertx.RestateHttpServer;

@Workflow
public class Greeter {
  @Workflow
  public String run(WorkflowContext ctx) {
    Awakeable<String> answer = ctx.awakeable(String.class);
    ctx.run("ask", () -> System.out.println("asked " + answer.id()));
    String text = answer.await();
    if (new java.io.File("bug").exists()) throw new TerminalException("bug");
    return text;
  }

  @Shared
  @Name("Answer")
  public void answer(SharedWorkflowContext ctx, String id) {
    ctx.awakeableHandle(id).resolve(String.class, id);
  }

  public static void main(String[] args) {
    RestateHttpServer.listen(Endpoint.bind(new Greeter()));
  }
}
"""
GO = """
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	restate "github.com/restatedev/sdk-go"
	"github.com/restatedev/sdk-go/server"
)

type Greeter struct{}

func (Greeter) Run(ctx restate.WorkflowContext) (string, error) {
	answer := restate.Awakeable[string](ctx)
	ask := func(restate.RunContext) error { fmt.Println("asked", answer.Id()); return nil }
	if err := restate.RunVoid(ctx, ask, restate.WithName("ask")); err != nil {
		return "", err
	}
	text, err := answer.Result()
	if err != nil {
		return "", err
	}
	if _, missing := os.Stat("bug"); missing == nil {
		return "", restate.TerminalErrorf("bug")
	}
	return text, nil
}

func (Greeter) Answer(ctx restate.WorkflowSharedContext, id string) error {
	restate.ResolveAwakeable(ctx, id, id)
	return nil
}

func main() {
	service := server.NewRestate().Bind(restate.Reflect(Greeter{}))
	log.Fatal(service.Start(context.Background(), "127.0.0.1:"+os.Getenv("PORT")))
}
"""
RUST = """
use restate_sdk::prelude::*;

struct Greeter;

#[workflow]
impl Greeter {
    #[handler]
    async fn run(&self, ctx: WorkflowContext<'_>) -> HandlerResult<String> {
        let (id, answer) = ctx.awakeable::<String>();
        ctx.run(|| async { Ok(println!("asked {id}")) }).name("ask").await?;
        let text = answer.await?;
        if std::path::Path::new("bug").exists() {
            return Err(TerminalError::new("bug").into());
        }
        Ok(text)
    }

    #[handler(name = "Answer")]
    async fn answer(&self, ctx: SharedWorkflowContext<'_>, id: String) -> HandlerResult<()> {
        ctx.resolve_awakeable(&id, id.clone());
        Ok(())
    }
}

#[tokio::main]
async fn main() {
    let address = format!("127.0.0.1:{}", std::env::var("PORT").unwrap());
    let server = HttpServer::new(Endpoint::builder().bind(Greeter).build());
    server.listen_and_serve(address.parse().unwrap()).await;
}
"""


@pytest.mark.parametrize(
    ("language", "source", "handler"),
    [
        pytest.param("Python", PYTHON, "Run", id="Python"),
        pytest.param("TypeScript", TYPESCRIPT, "run", id="TypeScript"),
        pytest.param("Java", JAVA, "run", id="Java", marks=pytest.mark.needs("jdk", "mvn")),
        pytest.param("Go", GO, "Run", id="Go", marks=pytest.mark.needs("go")),
        pytest.param("Rust", RUST, "run", id="Rust", marks=pytest.mark.needs("cargo", "cc")),
    ],
)
def test_each_run_has_its_awakeables(
    language: str, source: str, handler: str, tmp_path: Path
) -> None:
    """Goal: the id of the former run answers nothing, from the ingress or from a handler, and the
    new id survives a retry on repaired code. How: each answer is the id that it was sent to.
    """
    if language == "Python":
        (tmp_path / "greeter.py").write_text(source)
        program = str(Path(sys.executable).with_name("restate-node"))
        command, variables = [program, "dev", "--port", str(*free_ports(1)), "greeter:app"], {}
    else:
        command, variables = build(language, tmp_path, source)
    (tmp_path / "bug").touch()
    with running(command, tmp_path, variables) as dev:
        admin, ingress = dev.expect(r"^page +(\S+)/ui/")[1], dev.expect(r"^ingress +(\S+)")[1]
        eventually(lambda: "ready: 2 handlers" in dev.printed, WITHIN_S, "it is registered")

        def asked(count: int) -> str:
            def ids() -> list[str]:
                return re.findall(r"asked (sign_1\S+)", dev.printed)

            eventually(lambda: len(ids()) == count, WITHIN_S, "the run asks")
            return ids()[-1]

        def result() -> tuple[int, bytes]:
            return http(f"{ingress}/restate/invocation/{id}/attach", timeout_s=WITHIN_S)

        sent = httpx.post(f"{ingress}/Greeter/k/{handler}/send", trust_env=False, timeout=WITHIN_S)
        id = sent.json()["invocationId"]
        former = asked(1)
        http(f"{ingress}/restate/awakeables/{former}/reject", b"no")
        assert result()[0] == 500
        assert patch_at(admin, f"{id}/restart-as-new?key=k") == (200, {"new_invocation_id": id})
        new = asked(2)
        assert http(f"{ingress}/restate/awakeables/{former}/resolve", b'"former"')[0] == 202
        for awakeable in (former, new):
            assert http(f"{ingress}/Greeter/k/Answer", json.dumps(awakeable).encode())[0] == 200
        assert b"bug" in result()[1]
        (tmp_path / "bug").unlink()
        status, answer = patch_at(admin, f"{id}/retry")
        assert status == 200, answer
        assert (new != former, result()) == (True, (200, json.dumps(new).encode()))
