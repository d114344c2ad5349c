"""Adds a broker and a task to the README's Celery recipe, which the test saves as tasks.py."""

import pathlib
import sys

import hosted
from tasks import app, send_report

app.conf.update(
    broker_url="filesystem://",
    worker_enable_remote_control=False,
    broker_transport_options={
        "data_folder_in": "queue",
        "data_folder_out": "outbox",
        "polling_interval": 0.1,
    },
)
hold = app.task(hosted.hold)

if __name__ == "__main__":
    send_report.delay()
    hold.delay(sys.argv[1])
    for message in pathlib.Path("outbox").iterdir():  # the worker must not see a partial file
        message.rename(f"queue/{message.name}")
