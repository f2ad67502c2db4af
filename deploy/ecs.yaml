# A CloudFormation template that runs a game on ECS with Fargate. The game's tasks are the cluster.
#
#   aws secretsmanager create-secret --name game-url --secret-string "$(quorate keygen --url fleet.game.internal)"
#   aws cloudformation deploy --template-file deploy/ecs.yaml --stack-name game --capabilities CAPABILITY_IAM \
#     --parameter-overrides Image=... UrlSecret=ARN Vpc=... Subnets=... PublicSubnets=... [Certificate=ARN]
#
# Players use the output `Address`, or with a certificate a name of yours that points to it. To deploy a new release,
# run the second command again with another image. Your own game must listen on port 2567, and its image needs root
# certificates.
#
# The tasks find each other through a name in Cloud Map. That returns at most eight addresses, which is enough for a
# larger fleet too, because a node needs only one to join. A task's disk ends with it, so the template adds a
# bucket as a store, which outlasts the stack. Keep the secret too, because the stored copy is encrypted with it.
#
# In a deploy, the load balancer deregisters a task for 20 s, and closes its connections before the task gets SIGTERM.
# Players keep their seats and reconnect, but a message in flight can be lost.
#
# This file has had only a syntax check, and has not run on ECS.
AWSTemplateFormatVersion: "2010-09-09"
Parameters:
  Image: { Type: String, Description: "Your game, or the image of deploy/game/Containerfile" }
  UrlSecret: { Type: String, Description: The ARN of the secret that holds QUORATE_URL }
  Vpc: { Type: "AWS::EC2::VPC::Id" }
  Subnets: { Type: "List<AWS::EC2::Subnet::Id>", Description: "In three zones, with a route to the registry, the secrets, the logs and S3" }
  PublicSubnets: { Type: "List<AWS::EC2::Subnet::Id>", Description: "For the balancer, in the same zones" }
  Certificate: { Type: String, Default: "", Description: The ARN of a certificate for HTTPS }
Conditions:
  IsPlain: !Equals [!Ref Certificate, ""]
Outputs:
  Address: { Value: !GetAtt Balancer.DNSName }
Resources:
  Namespace:
    Type: AWS::ServiceDiscovery::PrivateDnsNamespace
    Properties: { Name: game.internal, Vpc: !Ref Vpc }
  # The host of the URL: fleet.game.internal.
  FleetName:
    Type: AWS::ServiceDiscovery::Service
    Properties:
      Name: fleet
      NamespaceId: !Ref Namespace
      DnsConfig: { RoutingPolicy: MULTIVALUE, DnsRecords: [{ Type: A, TTL: 5 }] }
  Group:
    Type: AWS::EC2::SecurityGroup
    Properties: { GroupDescription: The tasks of the game, VpcId: !Ref Vpc }
  BetweenTasks:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: { GroupId: !Ref Group, SourceSecurityGroupId: !Ref Group, IpProtocol: udp, FromPort: 7370, ToPort: 7372 }
  FromBalancer:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: { GroupId: !Ref Group, SourceSecurityGroupId: !Ref BalancerGroup, IpProtocol: tcp, FromPort: 2567, ToPort: 2567 }
  BalancerGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The balancer of the game
      VpcId: !Ref Vpc
      SecurityGroupIngress: [{ CidrIp: 0.0.0.0/0, IpProtocol: tcp, FromPort: !If [IsPlain, 80, 443], ToPort: !If [IsPlain, 80, 443] }]
  Balancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Properties: { Type: application, Scheme: internet-facing, Subnets: !Ref PublicSubnets, SecurityGroups: [!Ref BalancerGroup] }
  Listener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref Balancer
      Port: !If [IsPlain, 80, 443]
      Protocol: !If [IsPlain, HTTP, HTTPS]
      Certificates: !If [IsPlain, !Ref "AWS::NoValue", [{ CertificateArn: !Ref Certificate }]]
      DefaultActions: [{ Type: forward, TargetGroupArn: !Ref Targets }]
  Targets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref Vpc
      TargetType: ip
      Protocol: HTTP
      Port: 2567
      # Not /__ready: ECS replaces a task that fails this check, and tasks that wait for a majority hold the state.
      HealthCheckPath: /__healthcheck
      HealthCheckIntervalSeconds: 5
      HealthCheckTimeoutSeconds: 4
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 4
      # The delay before SIGTERM. At its end the balancer cuts the task's connections, and by then every player is old enough to reconnect.
      TargetGroupAttributes: [{ Key: deregistration_delay.timeout_seconds, Value: "20" }]
  Logs:
    Type: AWS::Logs::LogGroup
    Properties: { RetentionInDays: 14 }
  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{ Effect: Allow, Action: "sts:AssumeRole", Principal: { Service: ecs-tasks.amazonaws.com } }]
      ManagedPolicyArns: [!Sub "arn:${AWS::Partition}:iam::aws:policy/service-role/AmazonECSTaskExecutionRolePolicy"]
      Policies:
        - PolicyName: url
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{ Effect: Allow, Action: "secretsmanager:GetSecretValue", Resource: !Ref UrlSecret }]
  Store:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
  # The role of the game itself, from which its node gets the credentials for the store.
  TaskRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{ Effect: Allow, Action: "sts:AssumeRole", Principal: { Service: ecs-tasks.amazonaws.com } }]
      Policies:
        - PolicyName: store
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - { Effect: Allow, Action: "s3:ListBucket", Resource: !GetAtt Store.Arn }
              - { Effect: Allow, Action: ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"], Resource: !Sub "${Store.Arn}/game/*" }
  Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      RequiresCompatibilities: [FARGATE]
      # Each task gets an address of its own, which A records need.
      NetworkMode: awsvpc
      Cpu: "512"
      Memory: "1024"
      ExecutionRoleArn: !GetAtt Role.Arn
      TaskRoleArn: !GetAtt TaskRole.Arn
      ContainerDefinitions:
        # No health check of the container: DNS should list a task before it is ready, because it gets ready only by meeting the others.
        - Name: game
          Image: !Ref Image
          Secrets: [{ Name: QUORATE_URL, ValueFrom: !Ref UrlSecret }]
          PortMappings: [{ ContainerPort: 2567 }]
          # Fargate hides the task's limit from the container, and the node sizes the state by the limit that it sees.
          Memory: 1024
          # Time to move the rooms and to leave the cluster.
          StopTimeout: 30
          Environment:
            - { Name: QUORATE_GRACE_SECONDS, Value: "30" }
            - { Name: QUORATE_STORE, Value: !Sub "s3://${Store}/game" }
            - { Name: AWS_REGION, Value: !Ref "AWS::Region" }
          LogConfiguration:
            LogDriver: awslogs
            Options: { awslogs-group: !Ref Logs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: game }
  Cluster:
    Type: AWS::ECS::Cluster
  Service:
    Type: AWS::ECS::Service
    DependsOn: Listener
    Properties:
      Cluster: !Ref Cluster
      TaskDefinition: !Ref Task
      LaunchType: FARGATE
      DesiredCount: 3
      LoadBalancers: [{ TargetGroupArn: !Ref Targets, ContainerName: game, ContainerPort: 2567 }]
      HealthCheckGracePeriodSeconds: 300
      # A third is replaced at a time, so that a release that crashes does not get most of the votes.
      DeploymentConfiguration:
        MinimumHealthyPercent: 100
        MaximumPercent: 134
        DeploymentCircuitBreaker: { Enable: true, Rollback: true }
      NetworkConfiguration:
        AwsvpcConfiguration: { Subnets: !Ref Subnets, SecurityGroups: [!Ref Group] }
      ServiceRegistries: [{ RegistryArn: !GetAtt FleetName.Arn }]
