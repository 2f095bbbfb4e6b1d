<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>metastore</groupId>
    <artifactId>metastore-flink-ha</artifactId>
    <version>0.8.0</version>
  </parent>
  <artifactId>metastore-flink-ha-1.20</artifactId>
  <properties>
    <flink.major>1</flink.major>
    <flink.line>1.20</flink.line>
    <flink.version>1.20.5</flink.version>
  </properties>
</project>
