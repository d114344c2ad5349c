<?php

// PHP closes the connection when the request ends. Do not set PDO::ATTR_PERSISTENT.
function database(): PDO
{
    $path = $_SERVER['HTTP_LEASENODE_DATABASE'] ?? $_SERVER['LEASENODE_DATABASE'];
    return new PDO("sqlite:$path", options: [PDO::ATTR_TIMEOUT => 30]);
}

// Nothing is pending for a tenant that a newer release has migrated.
function migrate(PDO $db): void
{
    $version = $db->query('PRAGMA user_version')->fetchColumn();
    foreach (array_slice(glob(__DIR__ . '/migrations/*.sql'), $version) as $file) {
        $db->exec(file_get_contents($file));
        $db->exec('PRAGMA user_version = ' . ++$version);
    }
}
