from flask import Flask, request
from sqlalchemy.orm import Session

import tenants
from customers import is_customer
from models import Note

app = Flask(__name__)


@app.post("/leasenode")
def callback():
    if request.headers["Leasenode-Event"] == "start":
        if not is_customer(request.headers["Leasenode-Key"]):
            return "", 404
        tenants.migrate(request.headers["Leasenode-Database"])
    return "", 204


@app.post("/notes")
def add_note():
    with Session(tenants.engine(request.headers["Leasenode-Database"])) as session:
        session.add(Note(body=request.get_data(as_text=True)))
        session.commit()
    return "", 204
