# "make format" runs Prettier on the JavaScript and TypeScript files.
printWidth: 100
singleQuote: true
