// Stands in for a lookup in your list of customers.
export const isCustomer = (key) => key.startsWith('customer-');
