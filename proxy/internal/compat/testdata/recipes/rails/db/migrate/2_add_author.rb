class AddAuthor < ActiveRecord::Migration[6.1]
  def change
    add_column :notes, :author, :text
  end
end
