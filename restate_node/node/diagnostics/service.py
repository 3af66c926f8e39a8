"""`DiagnosisSvc`: gives the facts to `restatectl doctor`, which judges them itself."""

from __future__ import annotations

import msgspec

from restate_node.node.diagnostics.doctor import Doctor
from restate_node.types.diagnosis.facts import GetFacts
from restate_node.wire.pb.diagnosis_pb2 import CollectFactsRequest, CollectFactsResponse


class DiagnosisService:
    """Implements `DiagnosisSvc`: returns the facts that the doctor collects."""

    def __init__(self, doctor: Doctor) -> None:
        self._doctor = doctor

    async def collect_facts(self, request: CollectFactsRequest) -> CollectFactsResponse:
        wanted = GetFacts(request.with_details)
        facts = await self._doctor.collect(wanted, only_own=request.only_own)
        return CollectFactsResponse(document=msgspec.json.encode(facts))
