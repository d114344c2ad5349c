def is_customer(key):
    """Stands in for a lookup in your list of customers."""
    return key.startswith("customer-")
