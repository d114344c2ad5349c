Rails.application.routes.draw do
  resources :notes, only: :create
  get "up", to: proc { [204, {}, []] }
end
