<?php

// Stands in for a lookup in your list of customers.
function is_customer(string $key): bool
{
    return str_starts_with($key, 'customer-');
}
