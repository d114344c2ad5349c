from django.contrib.contenttypes.models import ContentType
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.http import require_POST

from notes.models import Note


@require_POST
def add_note(request):
    # Generic foreign keys and the admin store this ID, which must be the tenant's own.
    assert ContentType.objects.get_for_model(Note).id == ContentType.objects.get(model="note").id
    Note.objects.create(body=request.body.decode())
    return HttpResponse(status=204)


urlpatterns = [path("notes", add_note)]
