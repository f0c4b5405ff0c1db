FROM python:3.12-slim
WORKDIR /app
RUN printf 'one\ntwo\nthree\n' >words.txt
