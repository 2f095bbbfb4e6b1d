<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>metastore</groupId>
    <artifactId>metastore-flink-ha</artifactId>
    <version>0.8.0</version>
  </parent>
  <artifactId>metastore-flink-ha-2.1</artifactId>
  <properties>
    <flink.line>2.1</flink.line>
    <flink.version>2.1.3</flink.version>
  </properties>
  <build>
    <sourceDirectory>../flink-2.0/src/main/java</sourceDirectory>
  </build>
</project>
