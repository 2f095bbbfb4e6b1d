package org.apache.flink.streaming.api.functions.sink.v2;

import org.apache.flink.api.connector.sink2.Sink;
import org.apache.flink.api.connector.sink2.SinkWriter;

/** Replaces the sink that the jobs use, which Flink 1.18 does not have. */
public class DiscardingSink<T> implements Sink<T> {
  @Override
  public SinkWriter<T> createWriter(InitContext context) {
    return new SinkWriter<T>() {
      @Override public void write(T element, Context context) {}
      @Override public void flush(boolean endOfInput) {}
      @Override public void close() {}
    };
  }
}
