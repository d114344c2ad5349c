"""A Starlette application that takes the tenant from the path, and stores each edit."""

import journal
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route


async def add_edit(request):
    body = await request.json()
    receipt = journal.append(request.path_params["tenant"], body["edit"])
    return JSONResponse(receipt)


app = Starlette(routes=[Route("/tenants/{tenant}/edits", add_edit, methods=["POST"])])
