import os

ALLOWED_HOSTS = [".example.com"]
INSTALLED_APPS = ["django.contrib.contenttypes", "notes"]
ROOT_URLCONF = "notes.urls"

MIDDLEWARE = ["notes.tenants.middleware"]  # before any other
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ.get("LEASENODE_DATABASE", ""),
        "OPTIONS": {"timeout": 30, "transaction_mode": "IMMEDIATE"},
    }
}
