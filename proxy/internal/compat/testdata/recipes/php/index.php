<?php

require __DIR__ . '/customers.php';
require __DIR__ . '/database.php';

// With display_errors, an exception would otherwise get 200, and a failed migration would be stored.
http_response_code(500);

http_response_code(match ("$_SERVER[REQUEST_METHOD] $_SERVER[REQUEST_URI]") {
    'POST /leasenode' => callback(),
    'POST /notes' => add_note(),
    default => 404,
});

function callback(): int
{
    if ($_SERVER['HTTP_LEASENODE_EVENT'] === 'start') {
        if (!is_customer($_SERVER['HTTP_LEASENODE_KEY'])) {
            return 404;
        }
        migrate(database());
    }
    return 204;
}

function add_note(): int
{
    database()->prepare('INSERT INTO notes (body) VALUES (?)')->execute([file_get_contents('php://input')]);
    return 204;
}
