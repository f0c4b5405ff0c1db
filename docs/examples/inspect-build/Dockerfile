FROM python:3.12-slim
RUN echo "built with the image" > /note.txt
