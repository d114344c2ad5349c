class NotesController < ActionController::API
  def create
    Note.create!(body: request.raw_post.dup.force_encoding("UTF-8"))
    head :no_content
  end
end
