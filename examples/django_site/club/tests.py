"""The site with a real node. `TransactionTestCase` commits, so the steps see its rows."""

from contextlib import suppress
from io import StringIO

from django.core import mail
from django.core.management import call_command
from django.db import transaction
from django.test import TransactionTestCase

from club import durable, handlers
from club.models import Member, PendingCall
from club.outbox import sweep
from club.signups import sign_up

ADA = "ada@example.com"


class ClubTests(TransactionTestCase):
    def setUp(self):
        handlers.start()
        self.addCleanup(durable.close)

    def recipients(self) -> list[str]:
        """Those of all mails, after a sweep and the end of all work."""
        durable.node().client.service_call(sweep, None)
        durable.node().idle(timeout_s=60)
        self.assertFalse(PendingCall.objects.exists())
        return [message.to[0] for message in mail.outbox]

    def test_a_member_is_welcomed_once(self):
        for _ in range(2):
            self.assertEqual(self.client.put(f"/members/{ADA}").status_code, 202)
        self.assertEqual(self.client.put("/members/ada").status_code, 400)
        self.assertEqual(self.recipients(), [ADA])
        self.assertEqual(self.client.get(f"/members/{ADA}").json(), {"welcomed": True})

    def test_a_rollback_sends_nothing(self):
        with suppress(ZeroDivisionError), transaction.atomic():
            sign_up(ADA)
            raise ZeroDivisionError
        self.assertEqual(self.recipients(), [])

    def test_a_crash_before_the_send_loses_nothing(self):
        PendingCall.objects.create(service="Members", handler="welcome", argument=f'"{ADA}"')
        self.assertEqual(self.recipients(), [ADA])

    def test_a_crash_after_the_send_doubles_nothing(self):
        with transaction.atomic():
            sign_up(ADA)
            row = PendingCall.objects.get()
        row.save()
        self.assertEqual(self.recipients(), [ADA])

    def test_a_command_leaves_its_work_to_the_site(self):
        durable.close()
        call_command("sign_up", ADA, stdout=StringIO())
        self.assertFalse(Member.objects.get().is_welcomed)
        durable.close()
        handlers.start()
        self.assertEqual(self.recipients(), [ADA])

    def test_the_nightly_report(self):
        schedule = durable.node().admin("GET", "/schedules/nightly-report")
        durable.node().request("POST", f"/{schedule['target']}")
        self.assertEqual([message.body for message in mail.outbox], ["Members: 0"])
