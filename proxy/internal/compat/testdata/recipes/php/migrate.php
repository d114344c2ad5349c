<?php

require __DIR__ . '/database.php';

migrate(database());
