from django.http import HttpResponse
from django.urls import path
from django.views.decorators.http import require_POST

from notes.models import Note


@require_POST
def add_note(request):
    Note.objects.create(body=request.body.decode())
    return HttpResponse(status=204)


urlpatterns = [path("notes", add_note)]
