# Stands in for your list of customers.
module Customers
  def self.include?(key)
    key.start_with?("customer-")
  end
end
