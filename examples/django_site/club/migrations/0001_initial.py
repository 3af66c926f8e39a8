"""Creates the tables."""

import uuid

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = (
        migrations.CreateModel(
            name="Member",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("email", models.EmailField(max_length=254, unique=True)),
                ("is_welcomed", models.BooleanField(default=False)),
            ],
        ),
        migrations.CreateModel(
            name="PendingCall",
            fields=[
                ("id", models.UUIDField(default=uuid.uuid4, primary_key=True, serialize=False)),
                ("service", models.TextField()),
                ("handler", models.TextField()),
                ("argument", models.TextField()),
            ],
        ),
    )
