# See leader_test.go for the functions that this script defines.

install() {
	django-admin startproject mysite .
	python manage.py migrate >&2
	python manage.py shell --verbosity 0 --command '
from django.test import Client
client, token = Client(), "a" * 32
client.force_login(User.objects.create_superuser("ada"))
session = client.cookies["sessionid"].value
print(f"Cookie: sessionid={session}; csrftoken={token}\nX-CSRFToken: {token}")'
}

configure() { cat >>mysite/settings.py; }

# Django has no timer, so this loop stands for a scheduler that the command starts beside the server.
set_timer() {
	while sleep 1; do echo "tick $$" >>"$JOURNAL"; done &
}
