import threading
from contextlib import contextmanager

from django.contrib.contenttypes.models import ContentTypeManager
from django.core.management import call_command
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder
from django.http import HttpResponse

from notes.customers import is_customer

# Content types have other IDs in each database, so Django must not cache them.
ContentTypeManager._add_to_cache = lambda *_: None

migrations = set(MigrationLoader(None).graph.nodes)
migrating = threading.Lock()


@contextmanager
def database(path):
    shared = connection.settings_dict
    connection.close()
    # Assign a copy. Each thread has its own connection, but all share this dictionary.
    connection.settings_dict = {**shared, "NAME": path}
    try:
        yield
    finally:
        connection.close()
        connection.settings_dict = shared


def callback(request):
    if request.headers["Leasenode-Event"] == "start":
        if not is_customer(request.headers["Leasenode-Key"]):
            return HttpResponse(status=404)
        with database(request.headers["Leasenode-Database"]):
            if not migrations.issubset(MigrationRecorder(connection).applied_migrations()):
                with migrating:
                    call_command("migrate", interactive=False, verbosity=0)
    return HttpResponse(status=204)


def middleware(get_response):
    def handle(request):
        if request.path == "/leasenode":
            return callback(request)
        if "Transfer-Encoding" in request.headers:  # Django would read an empty body
            return HttpResponse(status=411)
        with database(request.headers.get("Leasenode-Database", "")):
            return get_response(request)

    return handle
