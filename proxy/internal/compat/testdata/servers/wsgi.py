"""A Flask application that takes the tenant from the path, and stores each edit."""

import journal
from flask import Flask, request

app = Flask(__name__)


@app.post("/tenants/<tenant>/edits")
def add_edit(tenant):
    return journal.append(tenant, request.json["edit"])
