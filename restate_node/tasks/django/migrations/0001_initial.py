"""Creates the table of the outbox."""

# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false, reportArgumentType=false
# Django has no annotations.

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = [  # noqa: RUF012
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.UUIDField(primary_key=True, serialize=False)),
                ("task", models.TextField()),
                ("request", models.BinaryField()),
                ("has_codec", models.BooleanField()),
                ("due_at", models.DateTimeField()),
                ("claim", models.UUIDField(null=True)),
                ("attempts", models.IntegerField(default=0)),
                ("error", models.TextField(default="")),
            ],
            options={
                "db_table": "restate_node_outbox",
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["attempts", "due_at"], name="restate_node_outbox_order")
                ],
            },
        ),
    ]
