import threading
from contextlib import contextmanager

from django.core.management import call_command
from django.db import connection
from django.http import HttpResponse

from notes.customers import is_customer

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
        with migrating, database(request.headers["Leasenode-Database"]):
            call_command("migrate", interactive=False, verbosity=0)
    return HttpResponse(status=204)


def middleware(get_response):
    def handle(request):
        if request.path == "/leasenode":
            return callback(request)
        with database(request.headers.get("Leasenode-Database", "")):
            return get_response(request)

    return handle
